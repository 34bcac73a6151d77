//! Publishes the node's status in its Node, and takes the orders from there.

use std::time::Duration;

use futures::TryStreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::watch_object;
use kube::{Api, Client, ResourceExt};
use tokio::sync::watch;

use super::duty::Run;
use super::state::Agent;
use crate::model::orders;
use crate::model::settings::Settings;
use crate::operations::fitness::visit;
use crate::operations::status::heartbeat::{self, Heartbeat};
use crate::operations::status::{self, Health, Published, REPORT_LIFETIME};

const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval while a unit is not healthy, which usually means that it is starting.
const REPORT_INTERVAL_DOWN: Duration = Duration::from_secs(2);

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    run.lasting(keep_published(run)).await
}

/// Returns when the Node's watch or a write fails.
async fn keep_published(agent: &Agent) -> anyhow::Result<()> {
    let (sender, latest) = watch::channel(None);
    tokio::select! {
        ended = follow_node(agent, &sender) => ended,
        ended = publish(agent, latest) => ended,
    }
}

/// Marks the Node's report as expired, since nothing keeps it current from now on.
pub(super) async fn withdraw(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let (nodes, name) = (kube::Api::<Node>::all(client.clone()), &settings.node.name);
    let withdraw = async {
        match Published::of(&nodes.get(name).await?) {
            Some(mut report) => {
                report.facts.probe_addresses.clear();
                report.publish(&nodes, name, Timestamp::UNIX_EPOCH).await
            }
            None => Ok(()),
        }
    };
    let both = futures::future::join(withdraw, heartbeat::withdraw(client, name));
    let (report, beat) = tokio::time::timeout(WITHDRAW_TIMEOUT, both).await?;
    report?;
    Ok(beat?)
}

/// Keeps only the latest version. Each superseded one would look like an outdated report, and cause another write.
async fn follow_node(agent: &Agent, latest: &watch::Sender<Option<Node>>) -> anyhow::Result<()> {
    let mut versions = watch_object(Api::<Node>::all(agent.client.clone()), &agent.settings.node.name);
    while let Some(version) = versions.try_next().await? {
        if let Some(node) = &version {
            for (key, inbox) in [(orders::ANNOTATION, &agent.order), (visit::REQUEST, &agent.visit)] {
                let text = node.annotations().get(key);
                if inbox.borrow().as_ref() != text {
                    inbox.send_replace(text.cloned());
                }
            }
        }
        latest.send_replace(version);
    }
    Ok(())
}

/// Updates the Node's annotation whenever it differs from the local state, and keeps it from expiring.
async fn publish(agent: &Agent, mut latest: watch::Receiver<Option<Node>>) -> anyhow::Result<()> {
    let (client, settings, findings) = (&agent.client, &agent.settings, &agent.findings);
    let mut found = findings.subscribe();
    let nodes = Api::<Node>::all(client.clone());
    let (mut interval, mut heartbeat) = (REPORT_INTERVAL, Heartbeat::new(client));
    loop {
        tokio::select! {
            changed = latest.changed() => changed?,
            _ = tokio::time::timeout(interval, found.changed()) => {}
        }
        let Some(published) = latest.borrow_and_update().as_ref().map(Published::of) else {
            continue;
        };
        let mut current = status::local::measure(settings).await?;
        findings.add_to(&mut current);
        let is_upgrading = agent.is_upgrading();
        // The control plane takes a new version to mean that the node cannot return to the old one.
        if let Some(earlier) = published.as_ref().filter(|_| is_upgrading) {
            current.report.version.clone_from(&earlier.report.version);
        }
        let current = current.sanitized();
        let down = current
            .report
            .components
            .values()
            .any(|health| *health != Health::Healthy);
        interval = if down || is_upgrading {
            REPORT_INTERVAL_DOWN
        } else {
            REPORT_INTERVAL
        };
        let now = Timestamp::now();
        let is_outdated = published.is_none_or(|published| {
            if heartbeat.suffices() {
                current.corrects(published)
            } else {
                current.supersedes(published, now)
            }
        });
        if is_outdated {
            current
                .publish(&nodes, &settings.node.name, now + REPORT_LIFETIME)
                .await?;
            // The write wakes this loop, and a cause with a changing number in it would keep it spinning.
            tokio::time::sleep(REPORT_INTERVAL_DOWN).await;
        }
        heartbeat.renew_if_due(settings).await;
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::{Method, Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;
    use crate::model::service_manager::ServiceManager;

    fn node(version: u32, annotations: &Value) -> Value {
        let metadata =
            json!({"name": "one", "resourceVersion": version.to_string(), "annotations": annotations});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata})
    }

    /// Its watch has several versions ready that lack a report, and then one with an order.
    fn client_with_queued_versions(writes: Arc<AtomicUsize>) -> Client {
        let service = tower::service_fn(move |request: Request<Body>| {
            let (query, writes) = (
                request.uri().query().unwrap_or_default().to_owned(),
                writes.clone(),
            );
            async move {
                let text = if request.method() == Method::PATCH {
                    writes.fetch_add(1, Ordering::SeqCst);
                    node(9, &json!({})).to_string()
                } else if !query.contains("watch=true") {
                    json!({"metadata": {"resourceVersion": "1"}, "items": [node(1, &json!({}))]}).to_string()
                } else if query.contains("resourceVersion=1") {
                    let versions = (2..5).map(|version| node(version, &json!({})));
                    let versions = versions.chain([node(5, &json!({orders::ANNOTATION: "signed"}))]);
                    let line = |node| format!("{}\n", json!({"type": "MODIFIED", "object": node}));
                    versions.map(line).collect()
                } else {
                    std::future::pending().await
                };
                Ok::<_, Infallible>(Response::new(Body::from(text.into_bytes())))
            }
        });
        Client::new(service, "default")
    }

    #[tokio::test]
    async fn skips_superseded_versions_of_the_node() {
        let (_dir, mut settings) = crate::testing::control_node();
        settings.manager = ServiceManager::Supervisor;
        let (settings, writes) = (Arc::new(settings), Arc::new(AtomicUsize::new(0)));
        let client = client_with_queued_versions(writes.clone());
        let agent = Agent::new(client, settings, Vec::new(), keelson_base::Shutdown::default());
        let mut order = agent.order.subscribe();
        tokio::select! {
            ended = keep_published(&agent) => panic!("{ended:?}"),
            _ = order.wait_for(Option::is_some) => {}
        }
        let writes = writes.load(Ordering::SeqCst);
        assert!(
            writes <= 1,
            "{writes} reports were written before the order arrived"
        );
    }
}
