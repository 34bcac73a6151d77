//! Simulated nodes. Each renews its Lease, reports its pods as running and completes their deletion.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use http::Method;
use http_body_util::BodyExt;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::plane::Plane;
use super::{samples, until};
use crate::api::connection::{Cluster, Connection, JSON, MERGE, length};
use crate::api::{Bench, load, objects};

const HEARTBEAT: Duration = Duration::from_secs(10);
/// Writes per second, beyond the heartbeats, of a control plane that has nothing left to do.
const IDLE_WRITES_MAX: usize = 20;
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

struct Shared {
    cluster: Cluster,
    /// For each node, its running pods.
    pods: Vec<AtomicUsize>,
    latencies: Mutex<Vec<Duration>>,
}

pub struct Nodes {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

#[derive(Deserialize)]
struct Event {
    r#type: String,
    object: Pod,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Metadata,
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    namespace: String,
    name: String,
    deletion_timestamp: Option<String>,
}

#[derive(Deserialize)]
struct Status {
    phase: String,
}

/// The path of a node's Lease, and the merge patch that renews it.
pub fn renewal(number: usize) -> (String, Value) {
    (
        format!("{LEASES}/node-{number}"),
        json!({"spec": {"renewTime": MicroTime(Timestamp::now())}}),
    )
}

impl Nodes {
    /// Registers `count` nodes and waits until they accept pods.
    pub async fn start(plane: &mut Plane, count: usize) -> anyhow::Result<Self> {
        let nodes = Self::register(&plane.kubeconfig(), count).await?;
        until("no node is tainted", async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            plane.check()?;
            Ok(unready(plane).await? == 0)
        })
        .await?;
        Ok(nodes)
    }

    pub async fn register(kubeconfig: &Path, count: usize) -> anyhow::Result<Self> {
        let bench = Bench::connect(kubeconfig).await?;
        load::run(&bench, 0..count, 16, |connection, number| async move {
            let name = format!("node-{number}");
            connection
                .ensure("/api/v1/nodes", objects::bytes(&samples::node(&name)))
                .await?;
            // Upstream ignores the renewals of a Lease that it first saw without a time.
            let lease = json!({"metadata": {"name": name}, "spec": {
                "holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": MicroTime(Timestamp::now()),
            }});
            connection.ensure(LEASES, objects::bytes(&lease)).await
        })
        .await?;
        let shared = Arc::new(Shared {
            cluster: bench.cluster,
            pods: (0..count).map(|_| AtomicUsize::new(0)).collect(),
            latencies: Mutex::default(),
        });
        let tasks = (0..count).map(|number| shared.clone().run_node(number)).collect();
        Ok(Self {
            shared,
            _tasks: tasks,
        })
    }

    /// Running pods.
    pub fn pods(&self) -> usize {
        self.shared
            .pods
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
            .sum()
    }

    /// Waits for a second in which little but the nodes' own writes is stored.
    pub async fn settled(&self, bench: &Bench) -> anyhow::Result<()> {
        let other_writes = async || {
            let list = bench.connections[0].get("/api/v1/podtemplates").await?;
            let revision: usize = list["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or_default()
                .parse()?;
            anyhow::Ok(revision.saturating_sub(self.shared.latencies.lock().len()))
        };
        until("the control plane is idle", async || {
            let before = other_writes().await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(other_writes().await? <= before + IDLE_WRITES_MAX)
        })
        .await
    }

    /// The sorted latencies of the nodes' writes since the last call.
    pub fn take_latencies(&self) -> Vec<Duration> {
        let mut sample = std::mem::take(&mut *self.shared.latencies.lock());
        sample.sort_unstable();
        sample
    }
}

/// Nodes that are tainted or not Ready. A simulated node never rewrites its status, so a wrong verdict stays visible.
pub async fn unready(plane: &Plane) -> anyhow::Result<usize> {
    let list = plane.connect().await?.connections[0].get("/api/v1/nodes").await?;
    let is_unready = |node: &&Value| {
        node["spec"]["taints"][0].is_object() || node["status"]["conditions"][0]["status"] != "True"
    };
    Ok(list["items"]
        .as_array()
        .context("no list of nodes")?
        .iter()
        .filter(is_unready)
        .count())
}

impl Shared {
    /// Runs a node on its own connection, and reconnects after any error.
    async fn run_node(self: Arc<Self>, number: usize) {
        loop {
            if let Ok(connection) = self.cluster.connect().await {
                let outcome = futures::try_join!(
                    self.renew_lease(&connection, number),
                    self.watch_pods(&connection, number)
                );
                if let (Err(error), 0) = (outcome, number) {
                    eprintln!("nodes reconnect: {error:#}");
                }
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn renew_lease(&self, connection: &Connection, number: usize) -> anyhow::Result<()> {
        tokio::time::sleep(HEARTBEAT.mul_f64(number as f64 / self.pods.len() as f64)).await;
        loop {
            let (path, patch) = renewal(number);
            self.write(connection, Method::PATCH, &path, patch).await?;
            tokio::time::sleep(HEARTBEAT).await;
        }
    }

    async fn watch_pods(&self, connection: &Connection, number: usize) -> anyhow::Result<()> {
        let path =
            format!("/api/v1/pods?watch=true&resourceVersion=0&fieldSelector=spec.nodeName%3Dnode-{number}");
        let mut body = connection.open(&path, JSON).await?;
        let (mut buffer, mut counted) = (Vec::new(), HashSet::new());
        loop {
            let frame = body.frame().await.context("the watch ended")??;
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = memchr::memchr(b'\n', &buffer) {
                let Event { r#type, object: pod } = serde_json::from_slice(buffer.drain(..=end).as_slice())?;
                let path = format!("{}/{}", objects::pods(&pod.metadata.namespace), pod.metadata.name);
                if r#type == "DELETED" {
                    counted.remove(&path);
                } else if pod.metadata.deletion_timestamp.is_some() {
                    self.write(
                        connection,
                        Method::DELETE,
                        &path,
                        json!({"gracePeriodSeconds": 0}),
                    )
                    .await?;
                } else if pod.status.phase == "Running" {
                    counted.insert(path);
                } else {
                    self.write(
                        connection,
                        Method::PATCH,
                        &format!("{path}/status"),
                        samples::running(&path, &number.to_string()),
                    )
                    .await?;
                }
                self.pods[number].store(counted.len(), Ordering::Relaxed);
            }
        }
    }

    async fn write(
        &self,
        connection: &Connection,
        method: Method,
        path: &str,
        body: Value,
    ) -> anyhow::Result<()> {
        let content_type = if method == Method::PATCH { MERGE } else { JSON };
        let began = Instant::now();
        let response = connection
            .send(
                method,
                path,
                &[("content-type", content_type)],
                objects::bytes(&body),
            )
            .await?;
        let status = response.status();
        length(response.into_body()).await?;
        self.latencies.lock().push(began.elapsed());
        ensure!(status.is_success() || status == 404, "{path}: {status}");
        Ok(())
    }
}
