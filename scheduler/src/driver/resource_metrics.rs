//! `/metrics/resources`: the requests and limits of each unfinished pod.
//!
//! The scheduling cache holds no limits, so this has its own watch. It starts at the first scrape and costs nothing before.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use http::request::Parts;
use k8s_openapi::api::core::v1::Pod;
use keelson_client::changes::{Change, changes, namespaced_key};
use keelson_rules::resources::PodResources;
use keelson_serving::{Reply, Routes, ok_response};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch;

const FAMILIES: [(&str, &str); 2] = [
    ("kube_pod_resource_limit", "Resource limits of a pod"),
    (
        "kube_pod_resource_request",
        "Resource requests of a pod, as the scheduler counts them",
    ),
];

#[derive(Default)]
struct Series {
    /// Each pod's lines, for each of the `FAMILIES`.
    pods: BTreeMap<String, [String; 2]>,
    synced: bool,
}

/// Serves the route.
pub struct ResourceMetrics {
    client: Client,
    series: OnceLock<watch::Receiver<Series>>,
}

impl ResourceMetrics {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            series: OnceLock::new(),
        }
    }

    fn start_watch(&self) -> watch::Receiver<Series> {
        let unfinished = watcher::Config::default().fields("status.phase!=Succeeded,status.phase!=Failed");
        let mut pods = changes::<Pod>(Api::all(self.client.clone()), unfinished, namespaced_key);
        let (sender, receiver) = watch::channel(Series::default());
        tokio::spawn(async move {
            while let Some(change) = pods.next().await {
                sender.send_modify(|series| match change {
                    Change::Applied(pod) => {
                        _ = series
                            .pods
                            .insert(namespaced_key(&pod), render_pod(&pod).unwrap_or_default())
                    }
                    Change::Gone(key) => _ = series.pods.remove(&key),
                    Change::Synced => series.synced = true,
                });
            }
        });
        receiver
    }

    async fn render(&self) -> String {
        let mut series = self.series.get_or_init(|| self.start_watch()).clone();
        _ = series.wait_for(|series| series.synced).await;
        let mut text = String::new();
        for (family, (name, help)) in FAMILIES.iter().enumerate() {
            text += &format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
            text.extend(series.borrow().pods.values().map(|lines| lines[family].as_str()));
        }
        text
    }
}

impl Routes for ResourceMetrics {
    fn respond(&self, request: &Parts) -> Option<Reply<'_>> {
        if request.uri.path() != "/metrics/resources" {
            return None;
        }
        Some(Box::pin(async {
            Ok(ok_response(
                "text/plain; version=0.0.4; charset=utf-8",
                self.render().await,
            ))
        }))
    }
}

/// `None` for a pod that will never run.
fn render_pod(pod: &Pod) -> Option<[String; 2]> {
    let spec = pod.spec.as_ref()?;
    let node = spec.node_name.as_deref().unwrap_or_default();
    if node.is_empty() && pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let priority = spec
        .priority
        .map(|priority| priority.to_string())
        .unwrap_or_default();
    let labels = format!(
        r#"namespace="{}",node="{node}",pod="{}",priority="{priority}""#,
        pod.namespace()?,
        pod.name_any()
    );
    // The only value that the API server does not validate as a name.
    let scheduler = spec.scheduler_name.as_deref().unwrap_or_default();
    let scheduler = scheduler
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n");
    let resources = PodResources::from_spec(spec);
    let [(limit, _), (request, _)] = FAMILIES;
    Some([(limit, resources.limits()), (request, resources.requests())].map(|(family, amounts)| {
        let lines = amounts.iter().filter(|(_, amount)| !amount.is_zero()).map(|(resource, amount)| {
            let (unit, value) = (unit(resource), amount.as_f64());
            format!("{family}{{{labels},resource=\"{resource}\",scheduler=\"{scheduler}\",unit=\"{unit}\"}} {value}\n")
        });
        lines.collect()
    }))
}

fn unit(resource: &str) -> &'static str {
    match resource {
        "cpu" => "cores",
        "memory" | "storage" | "ephemeral-storage" => "bytes",
        _ if resource.starts_with("hugepages-") => "bytes",
        _ => "",
    }
}
