//! Simulated workers, with the connections, watches and writes of default ones.
//!
//! They start with what a kubelet needs to run pods. [`Nodes::complete`] adds the rest, so a cluster can be filled
//! without sending every EndpointSlice of the way there to every worker.

mod authority;
mod balancer;
mod heartbeats;
mod link;
mod pods;
mod programs;
mod registration;
mod watch;

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch::{Receiver, channel};
use tokio::task::JoinSet;

use self::authority::Authority;
use self::balancer::Balancer;
use self::heartbeats::LEASES;
pub use self::link::Incidents;
use self::link::{Link, Tally};
use self::pods::Pods;
use self::programs::{KUBELET, OTHERS, Program, Role};
use self::watch::Watch;
use super::plane::Plane;
use super::until;
use crate::api::Bench;
use crate::api::connection::Cluster;

/// Writes per second, beyond the heartbeats, of a control plane that has nothing left to do.
const IDLE_WRITES_MAX: usize = 20;
/// Descriptors that the API server, and this process, need for other things than workers.
const FILES_RESERVED: usize = 800;
/// Workers that are completed before their watches are awaited.
const BATCH: usize = 100;

/// The add-ons have their own thread. A real kubelet never waits for the programs of a thousand other nodes either.
static ADD_ONS: LazyLock<Runtime> = LazyLock::new(|| {
    let built = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("add-ons")
        .enable_all()
        .build();
    built.expect("a thread can be started")
});

pub struct Nodes {
    /// The node whose Lease the agents read.
    pub control_node: String,
    count: usize,
    cluster: Cluster,
    /// The server that each worker's balancer has chosen. With one control node, this is empty.
    choices: Vec<Receiver<String>>,
    /// Without it, all programs use the kubeconfig's credentials.
    authority: Option<Authority>,
    tally: Arc<Tally>,
    running: Arc<AtomicUsize>,
    kubelets: Vec<Arc<Link>>,
    tasks: JoinSet<()>,
}

/// The path of a node's Lease, and a merge patch that renews it.
pub fn renewal(number: usize) -> (String, Value) {
    (
        format!("{LEASES}/{}", registration::name(number)),
        json!({"spec": {"renewTime": MicroTime(Timestamp::now())}}),
    )
}

/// How many complete workers the limit of open files allows. The API server inherits the same limit.
pub fn workers_max() -> usize {
    keelson_base::files::raise_limit().saturating_sub(FILES_RESERVED) / (OTHERS.len() + 1)
}

impl Nodes {
    /// Registers `count` nodes in a new control plane, and waits until they accept pods.
    pub async fn start(plane: &mut Plane, count: usize) -> anyhow::Result<Self> {
        let (kubeconfig, bench) = (plane.kubeconfig(), plane.connect().await?);
        registration::grant_rights(&bench.connections[0]).await?;
        registration::create_add_on_objects(&bench, count).await?;
        let authority = Some(Authority::beside(&kubeconfig)?);
        let nodes = Self::register_with(&kubeconfig, count, authority, &plane.api_servers).await?;
        until("no node is tainted", async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            plane.check()?;
            Ok(unready(plane).await? == 0)
        })
        .await?;
        Ok(nodes)
    }

    /// Registers nodes with their own identities. The cluster's CA must be in `pki` beside the kubeconfig.
    pub async fn join(kubeconfig: &Path, count: usize) -> anyhow::Result<Self> {
        Self::register_with(kubeconfig, count, Some(Authority::beside(kubeconfig)?), &[]).await
    }

    /// Registers nodes that act as the kubeconfig's user.
    pub async fn register(kubeconfig: &Path, count: usize) -> anyhow::Result<Self> {
        Self::register_with(kubeconfig, count, None, &[]).await
    }

    async fn register_with(
        kubeconfig: &Path,
        count: usize,
        authority: Option<Authority>,
        servers: &[String],
    ) -> anyhow::Result<Self> {
        let bench = Bench::connect(kubeconfig).await?;
        registration::create_nodes(&bench, count).await?;
        let mut nodes = Self {
            control_node: "bench".to_owned(),
            count,
            cluster: bench.cluster,
            choices: Vec::new(),
            authority,
            tally: Arc::default(),
            running: Arc::default(),
            kubelets: Vec::new(),
            tasks: JoinSet::new(),
        };
        for number in 0..count {
            if servers.len() > 1 {
                nodes.balance(number, servers)?;
            }
            let link = nodes.link(number, &KUBELET)?;
            nodes.tasks.spawn(heartbeats::keep_lease(link.clone()));
            nodes.tasks.spawn(heartbeats::report_status(link.clone()));
            nodes
                .tasks
                .spawn(Pods::new(link.clone(), nodes.running.clone()).run());
            nodes.kubelets.push(link);
        }
        Ok(nodes)
    }

    fn balance(&mut self, number: usize, servers: &[String]) -> anyhow::Result<()> {
        let (choice, chosen) = channel(servers[number % servers.len()].clone());
        let balancer = Balancer {
            cluster: self.cluster.for_worker(number, None, false).anonymous()?,
            servers: servers.to_vec(),
            choice,
            phase: self.phase(number),
        };
        self.tasks.spawn(balancer.run());
        self.choices.push(chosen);
        Ok(())
    }

    fn phase(&self, number: usize) -> f64 {
        number as f64 / self.count as f64
    }

    /// How many workers use this API server.
    pub fn users_of(&self, server: &str) -> usize {
        self.choices
            .iter()
            .filter(|choice| *choice.borrow() == server)
            .count()
    }

    fn link(&self, number: usize, program: &Program) -> anyhow::Result<Arc<Link>> {
        let node = registration::name(number);
        let tls = self
            .authority
            .as_ref()
            .map(|authority| authority.client(&program.user(&node), program.group));
        let is_node_program = program.role == Role::AddOn;
        let mut cluster = self.cluster.for_worker(number, tls.transpose()?, is_node_program);
        cluster.address = self.choices.get(number).unwrap_or(&cluster.address).clone();
        Ok(Arc::new(Link::new(
            cluster,
            self.tally.clone(),
            node,
            self.phase(number),
        )))
    }

    /// Starts the workers' other programs and the kubelets' other watches, and waits until all watches are open.
    pub async fn complete(&mut self) -> anyhow::Result<()> {
        let (count, most) = (self.count, workers_max());
        ensure!(
            count <= most,
            "the hard limit of open files allows {most} workers, not {count}"
        );
        for (number, kubelet) in std::mem::take(&mut self.kubelets).into_iter().enumerate() {
            self.watch(&kubelet, &KUBELET);
            self.tasks.spawn(heartbeats::review_scrapes(kubelet));
            for program in &OTHERS {
                let link = self.link(number, program)?;
                self.watch(&link, program);
                if program.role == Role::Agent {
                    self.tasks.spawn(heartbeats::probe_balancer(link.clone()));
                    self.tasks
                        .spawn(heartbeats::extend_report(link, self.control_node.clone()));
                }
            }
            if (number + 1).is_multiple_of(BATCH) || number + 1 == count {
                self.wait_for_watches(number + 1).await?;
            }
        }
        Ok(())
    }

    fn watch(&mut self, link: &Arc<Link>, program: &Program) {
        let _entered = (program.role == Role::AddOn).then(|| ADD_ONS.enter());
        for watched in program.watches {
            self.tasks.spawn(Watch::new(link.clone(), *watched).follow());
        }
    }

    async fn wait_for_watches(&self, workers: usize) -> anyhow::Result<()> {
        let tally = &self.tally;
        until("all watches are open", async || {
            let refused = tally.incidents.lock().refused_connections;
            ensure!(
                refused < BATCH,
                "{refused} connections of {workers} workers were refused"
            );
            Ok(self.unopened_watches() == 0)
        })
        .await
    }

    /// Watches that have not been opened since they began or broke.
    pub fn unopened_watches(&self) -> usize {
        self.tally.unopened.load(Ordering::Relaxed)
    }

    /// Running pods.
    pub fn pods(&self) -> usize {
        self.running.load(Ordering::Relaxed)
    }

    /// Waits for a second in which little but the nodes' own writes is stored.
    pub async fn settled(&self, bench: &Bench) -> anyhow::Result<()> {
        let other_writes = async || {
            let list = bench.connections[0].get("/api/v1/podtemplates").await?;
            let revision: usize = list["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or_default()
                .parse()?;
            anyhow::Ok(revision.saturating_sub(self.tally.latencies.lock().len()))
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
        let mut sample = std::mem::take(&mut *self.tally.latencies.lock());
        sample.sort_unstable();
        sample
    }

    /// What the nodes have met since the last call.
    pub fn take_incidents(&self) -> Incidents {
        std::mem::take(&mut *self.tally.incidents.lock())
    }
}

/// Nodes that are tainted or not Ready. A simulated node never rewrites a verdict, so a wrong one stays visible.
pub async fn unready(plane: &Plane) -> anyhow::Result<usize> {
    let list = plane.connect().await?.connections[0].get("/api/v1/nodes").await?;
    let is_unready = |node: &&Value| {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        node["spec"]["taints"][0].is_object()
            || !conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    };
    Ok(list["items"]
        .as_array()
        .context("no list of nodes")?
        .iter()
        .filter(is_unready)
        .count())
}
