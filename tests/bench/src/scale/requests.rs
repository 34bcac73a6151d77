//! The CPU time of the API server and the store for the requests that Helm, operators and kubelets send all day.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Args;
use futures::future::try_join_all;
use http::Method;
use serde_json::{Value, json};

use super::plane::{PerProcess, Plane, Programs};
use super::sides::{Figures, Sides};
use super::watches::Watches;
use super::{CRDS, chart, samples, until};
use crate::api::connection::{APPLY, Connection, JSON, MERGE, STRATEGIC};
use crate::api::{Bench, fill, objects};

const CLIENTS: usize = 16;
const HTTP1_CLIENTS: usize = 8;
const PODS_PER_APP: usize = 8;
/// Nodes, Deployments and routes. With more of them than clients, no two writes conflict.
const OBJECTS: usize = 100;
/// Caches and watchers get a write after its answer.
const DELIVERY: Duration = Duration::from_millis(200);
const DELIVERY_UNDER_CALLGRIND: Duration = Duration::from_secs(2);
const PODS: &str = "/api/v1/namespaces/bench-0/pods";
const TOKEN: &str = "/api/v1/namespaces/bench-0/serviceaccounts/default/token";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/bench-0/deployments";
const ROUTES: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/bench-0/httproutes";

#[derive(Args, Debug)]
pub struct Options {
    #[command(flatten)]
    sides: Sides,
    /// Applications in one namespace, each with eight pods and one watch by label
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    apps: u16,
    /// Requests of each kind
    #[arg(long, default_value_t = 2_000)]
    requests: usize,
    /// The Gateway API's CustomResourceDefinition of HTTPRoute, as YAML
    #[arg(long)]
    route_crd: PathBuf,
    /// Send from eight clients with an HTTP/1.1 connection each, instead of sixteen that share four of HTTP/2
    #[arg(long)]
    http1: bool,
    /// Count millions of instructions instead of CPU time. This needs valgrind, and is slow, so use fewer --requests
    #[arg(long, conflicts_with = "chart")]
    instructions: bool,
    /// Also draw the result in this SVG file
    #[arg(long, conflicts_with = "alone")]
    chart: Option<PathBuf>,
}

pub async fn run(ours: &Programs, options: &Options) -> anyhow::Result<()> {
    let crd = std::fs::read(&options.route_crd).context("read --route-crd")?;
    let measure = async |programs: &Programs| {
        let programs = programs.counting_instructions(options.instructions);
        Work::start(&programs, options, &crd).await?.measure().await
    };
    let rows = options.sides.compare(ours, measure).await?;
    if options.instructions {
        println!("The figures are millions of instructions per request.");
    }
    if let Some(file) = &options.chart {
        std::fs::write(file, chart::svg(options.sides.baseline_name(), &rows)).context("write --chart")?;
    }
    Ok(())
}

struct Work {
    plane: Plane,
    /// A client that RBAC authorizes.
    bench: Bench,
    apps: usize,
    requests: usize,
    http1: bool,
    instructions: bool,
}

impl Work {
    async fn start(programs: &Programs, options: &Options, crd: &[u8]) -> anyhow::Result<Self> {
        let plane = Plane::without_controllers(programs).await?;
        let bench = plane.connect_under_rbac().await?;
        fill::make_namespaces(&bench).await?;
        let (connection, yaml) = (&bench.connections[0], [("content-type", "application/yaml")]);
        connection
            .run(Method::POST, CRDS, &yaml, Bytes::copy_from_slice(crd))
            .await?;
        until("routes are served", async || {
            Ok(connection.get(ROUTES).await.is_ok())
        })
        .await?;
        Ok(Self {
            plane,
            bench,
            apps: options.apps.into(),
            requests: options.requests,
            http1: options.http1,
            instructions: options.instructions,
        })
    }

    async fn measure(&self) -> anyhow::Result<Figures> {
        let deployment =
            |name: &str, revision| samples::revised_deployment(objects::pod(name), PODS_PER_APP, revision);
        let mut rows = vec![
            ("create a pod, CPU ms", self.create_pods().await?),
            ("list pods by label, CPU ms", self.list_pods().await?),
            ("patch a watched pod, CPU ms", self.patch_pods().await?),
            ("patch a Node's condition, CPU ms", self.patch_nodes().await?),
            (
                "apply a Deployment, CPU ms",
                self.apply(DEPLOYMENTS, deployment).await?,
            ),
            (
                "apply an HTTPRoute, CPU ms",
                self.apply(ROUTES, samples::http_route).await?,
            ),
            ("request a pod's token, CPU ms", self.request_tokens().await?),
            (
                "request an unbound token, CPU ms",
                self.request_unbound_tokens().await?,
            ),
        ];
        for (name, _) in rows.iter_mut().filter(|_| self.instructions) {
            *name = name.trim_end_matches(", CPU ms");
        }
        Ok(rows)
    }

    fn selection(&self, number: usize) -> String {
        format!(
            "{PODS}?labelSelector=app.kubernetes.io/instance%3Dapp-{}",
            number % self.apps
        )
    }

    /// The pods then get the status that the later rows carry.
    async fn create_pods(&self) -> anyhow::Result<PerProcess> {
        let names = Vec::from_iter((0..self.apps * PODS_PER_APP).map(|number| format!("pod-{number}")));
        let pods = names.iter().enumerate().map(|(number, name)| {
            let mut pod = objects::pod(&format!("app-{}", number % self.apps));
            pod["metadata"]["name"] = name.as_str().into();
            (PODS.to_owned(), pod)
        });
        let cost = self.cost(Method::POST, JSON, pods).await?;
        let statuses = names
            .iter()
            .map(|name| (format!("{PODS}/{name}/status"), samples::running(name, "node")));
        self.send(Method::PATCH, MERGE, statuses).await?;
        Ok(cost)
    }

    async fn list_pods(&self) -> anyhow::Result<PerProcess> {
        // The server may have closed the idle connections meanwhile.
        let list = self.clients().await?[0].get(&self.selection(0)).await?;
        let found = list["items"].as_array().map_or(0, Vec::len);
        ensure!(found == PODS_PER_APP, "the selector finds {found} pods");
        let lists = (0..self.requests).map(|number| (self.selection(number), Value::Null));
        self.cost(Method::GET, JSON, lists).await
    }

    async fn patch_pods(&self) -> anyhow::Result<PerProcess> {
        let mut watches = Watches::default();
        for number in 0..self.apps {
            watches
                .open(
                    &self.bench.cluster,
                    &(self.selection(number) + "&watch=true"),
                    JSON,
                )
                .await?;
        }
        let pods = self.apps * PODS_PER_APP;
        watches.wait_for_lines(pods).await?;
        let patches = (0..self.requests).map(|number| {
            let patch = json!({"metadata": {"annotations": {"revision": number.to_string()}}});
            (format!("{PODS}/pod-{}", number % pods), patch)
        });
        let cost = self.cost(Method::PATCH, MERGE, patches).await?;
        watches.wait_for_lines(pods + self.requests).await?;
        Ok(cost)
    }

    async fn patch_nodes(&self) -> anyhow::Result<PerProcess> {
        let nodes = (0..OBJECTS).map(|number| {
            (
                "/api/v1/nodes".to_owned(),
                samples::node(&format!("node-{number}")),
            )
        });
        self.send(Method::POST, JSON, nodes).await?;
        let patches = (0..self.requests).map(|number| {
            let patch = samples::node_report(number);
            (format!("/api/v1/nodes/node-{}/status", number % OBJECTS), patch)
        });
        self.cost(Method::PATCH, STRATEGIC, patches).await
    }

    /// Each token is bound to another pod, as a kubelet asks for it.
    async fn request_tokens(&self) -> anyhow::Result<PerProcess> {
        let requests = (0..self.requests).map(|number| {
            let name = format!("pod-{}", number % (self.apps * PODS_PER_APP));
            let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": name});
            (
                TOKEN.to_owned(),
                json!({"spec": {"expirationSeconds": 3_607, "boundObjectRef": bound}}),
            )
        });
        self.cost(Method::POST, JSON, requests).await
    }

    /// As `kubectl create token` does.
    async fn request_unbound_tokens(&self) -> anyhow::Result<PerProcess> {
        let requests = std::iter::repeat_n((TOKEN.to_owned(), json!({"spec": {}})), self.requests);
        self.cost(Method::POST, JSON, requests).await
    }

    /// Every measured apply changes an existing object.
    async fn apply(&self, collection: &str, object: fn(&str, usize) -> Value) -> anyhow::Result<PerProcess> {
        let mut applies = (0..OBJECTS + self.requests).map(|number| {
            let name = format!("app-{}", number % OBJECTS);
            (
                format!("{collection}/{name}?fieldManager=bench"),
                object(&name, number),
            )
        });
        self.send(Method::PATCH, APPLY, applies.by_ref().take(OBJECTS))
            .await?;
        self.cost(Method::PATCH, APPLY, applies).await
    }

    async fn clients(&self) -> anyhow::Result<Vec<Connection>> {
        if self.http1 {
            return try_join_all((0..HTTP1_CLIENTS).map(|_| self.bench.cluster.connect_http1())).await;
        }
        Ok(self
            .bench
            .connections
            .iter()
            .cycle()
            .take(CLIENTS)
            .cloned()
            .collect())
    }

    /// Sends requests that are not measured.
    async fn send(
        &self,
        method: Method,
        content_type: &str,
        requests: impl Iterator<Item = (String, Value)>,
    ) -> anyhow::Result<()> {
        send_all(&self.clients().await?, &method, content_type, &encode(requests)).await?;
        tokio::time::sleep(DELIVERY).await;
        Ok(())
    }

    /// Sends paths and bodies, and returns the cost per request.
    async fn cost(
        &self,
        method: Method,
        content_type: &str,
        requests: impl Iterator<Item = (String, Value)>,
    ) -> anyhow::Result<PerProcess> {
        let (requests, clients) = (encode(requests), self.clients().await?);
        let send = |requests| send_all(&clients, &method, content_type, requests);
        if self.instructions {
            let (earlier, counted) = requests.split_at(requests.len().saturating_sub(self.requests));
            send(earlier).await?;
            let count = self.plane.count_instructions()?;
            send(counted).await?;
            tokio::time::sleep(DELIVERY_UNDER_CALLGRIND).await;
            return count.finish(counted.len());
        }
        let before = self.plane.cpu_ms()?;
        send(&requests).await?;
        tokio::time::sleep(DELIVERY).await;
        self.plane.cpu_ms_each(&before, requests.len())
    }
}

/// Bodies are encoded before the measurement.
fn encode(requests: impl Iterator<Item = (String, Value)>) -> Vec<(String, Bytes)> {
    let encode = |body: Value| {
        if body.is_null() {
            Bytes::new()
        } else {
            objects::bytes(&body)
        }
    };
    requests.map(|(path, body)| (path, encode(body))).collect()
}

async fn send_all(
    clients: &[Connection],
    method: &Method,
    content_type: &str,
    requests: &[(String, Bytes)],
) -> anyhow::Result<()> {
    let (headers, next) = (&[("content-type", content_type)], &Cell::new(0_usize));
    let each = clients.iter().map(|client| async move {
        while let Some((path, body)) = requests.get(next.replace(next.get() + 1)) {
            client.run(method.clone(), path, headers, body.clone()).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(each).await.map(drop)
}
