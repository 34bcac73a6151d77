//! Initializes the Nodes whose kubelet runs with `--cloud-provider=external`, and keeps their addresses current.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Key};
use keelson_controller::{Action, Note, Plan, Verb};
use serde_json::json;

use super::{Context, Synced, failed};
use crate::objects::node_addresses;
use crate::provider::{Instance, Provider};

const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

pub async fn run<P: Provider>(context: Arc<Context<P>>) {
    let queue = context.queue_with_slow_pass(|node| is_managed(node, P::ID_PREFIX));
    context
        .work("cloud-node", queue, Key::of::<Node>, |key| {
            sync(context.clone(), key)
        })
        .await;
}

async fn sync<P: Provider>(context: Arc<Context<P>>, key: Key) -> Synced {
    let node = context.informers.get::<Node>().get_key(&key);
    let Some(node) = node.as_deref().filter(|node| is_managed(node, P::ID_PREFIX)) else {
        return Ok(None);
    };
    let instance = context
        .provider
        .instance(node)
        .await
        .map_err(failed)
        .inspect_err(|failure| {
            context
                .recorder
                .event(node, EventType::Warning, "SyncNodeFailed", &failure.error);
        })?;
    context.executor.execute(plan(node, &instance)).await?;
    Ok(None)
}

/// A Node with another provider's ID is left to that provider.
fn is_managed(node: &Node, id_prefix: &str) -> bool {
    node.spec
        .as_ref()
        .is_some_and(|spec| match spec.provider_id.as_deref() {
            None | Some("") => spec
                .taints
                .iter()
                .flatten()
                .any(|taint| taint.key == UNINITIALIZED),
            Some(id) => id.starts_with(id_prefix),
        })
}

/// The addresses are written first, so that no pod starts without them. That write triggers the next plan.
fn plan(node: &Node, instance: &Instance) -> Plan {
    let metadata = json!({"resourceVersion": node.metadata.resource_version});
    if node_addresses(node) != instance.addresses {
        let patch = json!({"metadata": metadata, "status": {"addresses": instance.addresses}});
        return Plan::of(vec![
            Action::patch(Verb::MergePatch, node, patch).to_subresource("status"),
        ]);
    }
    let spec = node.spec.clone().unwrap_or_default();
    let (removed, kept): (Vec<_>, Vec<_>) = spec
        .taints
        .iter()
        .flatten()
        .partition(|taint| taint.key == UNINITIALIZED);
    if removed.is_empty() {
        return Plan::nothing();
    }
    let id = spec
        .provider_id
        .as_ref()
        .filter(|id| !id.is_empty())
        .unwrap_or(&instance.provider_id);
    let patch = json!({"metadata": metadata, "spec": {"providerID": id, "taints": kept}});
    Plan::of(vec![
        Action::patch(Verb::MergePatch, node, patch).on_success(Note::normal(
            node,
            "Synced",
            "Node synced successfully",
        )),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manages_only_tainted_nodes_and_its_own() {
        let taints = json!([{"key": UNINITIALIZED, "effect": "NoSchedule"}]);
        for (spec, expected) in [
            (json!({}), false),
            (json!({"taints": taints}), true),
            (json!({"taints": taints, "providerID": "other://a"}), false),
            (json!({"providerID": "own://a"}), true),
        ] {
            assert_eq!(
                is_managed(&serde_json::from_value(json!({"spec": spec})).unwrap(), "own://"),
                expected,
                "{spec}"
            );
        }
    }
}
