//! The events that automatic repairs leave.

use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kube::api::PostParams;
use kube::{Api, Client};
use serde_json::{Value, json};

use crate::io::text::describe;
use crate::model::settings::Settings;
use crate::render::units;

const WRITE_LIMIT: Duration = Duration::from_secs(5);

/// Logs a repair, and leaves a warning event on the object. A failure to write the event is only logged.
pub(crate) async fn record(
    client: &Client,
    settings: &Settings,
    object: &Value,
    reason: &str,
    message: &str,
) {
    tracing::warn!(reason, "{message}");
    let event = render(&settings.node.name, object, reason, message);
    let write = async {
        let event: Event = serde_json::from_value(event)?;
        let events = Api::<Event>::namespaced(client.clone(), namespace(object));
        tokio::time::timeout(WRITE_LIMIT, events.create(&PostParams::default(), &event)).await??;
        anyhow::Ok(())
    };
    if let Err(error) = write.await {
        tracing::warn!(error = describe(&error), reason, "failed to write an event");
    }
}

/// As [`record`], on this node's Node.
pub(crate) async fn record_on_node(client: &Client, settings: &Settings, reason: &str, message: &str) {
    // As for the kubelet's events, the name stands in for the UID.
    let name = &settings.node.name;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "uid": name}});
    record(client, settings, &node, reason, message).await;
}

fn namespace(object: &Value) -> &str {
    object["metadata"]["namespace"].as_str().unwrap_or("default")
}

fn render(node: &str, object: &Value, reason: &str, message: &str) -> Value {
    let (metadata, now) = (&object["metadata"], jiff::Timestamp::now().to_string());
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"generateName": format!("{}-", units::AGENT), "namespace": namespace(object)},
        "involvedObject": {
            "apiVersion": object["apiVersion"], "kind": object["kind"],
            "name": metadata["name"], "namespace": metadata["namespace"], "uid": metadata["uid"],
        },
        "type": "Warning", "reason": reason, "message": message,
        "source": {"component": units::AGENT, "host": node},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_the_event_of_a_cluster_wide_object_in_the_default_namespace() {
        let event = render("one", &crate::render::rbac::agents(), "Restored", "text");
        let event: Event = serde_json::from_value(event).unwrap();
        assert_eq!(event.metadata.namespace.as_deref(), Some("default"));
        assert_eq!(event.involved_object.namespace, None);
        assert_eq!(event.involved_object.name.as_deref(), Some("keelson:agents"));
    }
}
