//! Cordons and drains nodes, with the rules of `kubectl drain --ignore-daemonsets`.

use std::time::{Duration, Instant};

use anyhow::Context;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::await_condition;
use kube::api::{ListParams, Patch};
use kube::runtime::wait::conditions;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::operations::api;

/// Marks a cordon as kubeadm's. An operator's own cordon is never lifted.
const CORDON: &str = "keelson.io/maintenance";
const CONCURRENT_EVICTIONS: usize = 128;

#[derive(Clone, Copy, Default)]
pub(crate) struct Policy {
    pub evict_unmanaged: bool,
    pub delete_empty_dirs: bool,
    pub limit: Duration,
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum Blocker {
    #[error("no controller would replace it; pass --force to evict it")]
    Unmanaged,
    #[error("it has an emptyDir volume; pass --delete-emptydir-data to evict it")]
    EmptyDir,
}

/// Cordons a node, or lifts kubeadm's cordon.
pub(crate) async fn set_cordon(client: &Client, name: &str, cordon: bool) -> anyhow::Result<()> {
    let nodes = Api::<Node>::all(client.clone());
    let node = nodes.get(name).await?;
    let must_change = if cordon {
        !api::is_cordoned(&node)
    } else {
        node.annotations().contains_key(CORDON)
    };
    if must_change {
        let patch = json!({
            "metadata": {"resourceVersion": node.resource_version(), "annotations": {CORDON: cordon.then_some("true")}},
            "spec": {"unschedulable": cordon},
        });
        nodes
            .patch(name, &Default::default(), &Patch::Merge(patch))
            .await?;
    }
    Ok(())
}

/// The pods that a drain evicts. Fails if the policy protects one of them.
pub(crate) async fn pods_to_evict(client: &Client, node: &str, policy: Policy) -> anyhow::Result<Vec<Pod>> {
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let mut pods = Vec::new();
    for pod in Api::<Pod>::all(client.clone())
        .list(&on_node)
        .await
        .context("list the pods")?
    {
        if must_leave(&pod, policy).with_context(|| format!("pod {} on {node}", full_name(&pod)))? {
            pods.push(pod);
        }
    }
    Ok(pods)
}

/// Evicts the pods of a cordoned node, and waits until they are gone.
pub(crate) async fn drain(client: &Client, node: &str, policy: Policy) -> anyhow::Result<()> {
    let began = Instant::now();
    let left = || policy.limit.saturating_sub(began.elapsed());
    let remove = async |pod: Pod| {
        api::retry(left(), async || evict(client, &pod).await)
            .await
            .with_context(|| format!("evict pod {}", full_name(&pod)))?;
        let pods = Api::<Pod>::namespaced(client.clone(), &pod.namespace().unwrap_or_default());
        let (name, uid) = (pod.name_any(), pod.uid().unwrap_or_default());
        let gone = async || Ok(await_condition(pods.clone(), &name, conditions::is_deleted(&uid)).await?);
        api::retry(left(), gone)
            .await
            .map(drop)
            .with_context(|| format!("pod {} is still terminating", full_name(&pod)))
    };
    futures::stream::iter(pods_to_evict(client, node, policy).await?)
        .map(&remove)
        .buffer_unordered(CONCURRENT_EVICTIONS)
        .try_collect()
        .await
}

/// The API server refuses this while it would violate a disruption budget.
async fn evict(client: &Client, pod: &Pod) -> anyhow::Result<()> {
    let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
    let eviction = json!({
        "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name, "namespace": namespace},
        "deleteOptions": {"preconditions": {"uid": pod.uid()}},
    });
    let request = http::Request::post(format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction"))
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(eviction.to_string().into_bytes())?;
    let Err(error) = client.request_text(request).await else {
        return Ok(());
    };
    let current = Api::<Pod>::namespaced(client.clone(), &namespace)
        .get_opt(&name)
        .await?;
    if current.is_some_and(|current| current.uid() == pod.uid()) {
        Err(error.into())
    } else {
        Ok(())
    }
}

fn must_leave(pod: &Pod, policy: Policy) -> Result<bool, Blocker> {
    let controller = pod
        .owner_references()
        .iter()
        .find(|owner| owner.controller == Some(true));
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    if matches!(phase, Some("Succeeded" | "Failed"))
        || pod.annotations().contains_key("kubernetes.io/config.mirror")
        || controller.is_some_and(|owner| owner.kind == "DaemonSet")
    {
        Ok(false)
    } else if controller.is_none() && !policy.evict_unmanaged {
        Err(Blocker::Unmanaged)
    } else if !policy.delete_empty_dirs && volumes.any(|volume| volume.empty_dir.is_some()) {
        Err(Blocker::EmptyDir)
    } else {
        Ok(true)
    }
}

fn full_name(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protects_pods_whose_eviction_loses_something() {
        let owned = |kind| {
            json!({"ownerReferences": [{"apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": "u",
                "controller": true}]})
        };
        let with_data = json!({"containers": [], "volumes": [{"name": "v", "emptyDir": {}}]});
        let forced = Policy {
            evict_unmanaged: true,
            delete_empty_dirs: true,
            ..Policy::default()
        };
        for (pod, expected) in [
            (json!({"metadata": owned("ReplicaSet")}), Ok(true)),
            (
                json!({"metadata": owned("DaemonSet"), "spec": with_data}),
                Ok(false),
            ),
            (
                json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": ""}}}),
                Ok(false),
            ),
            (json!({"status": {"phase": "Succeeded"}}), Ok(false)),
            (json!({}), Err(Blocker::Unmanaged)),
            (
                json!({"metadata": owned("Job"), "spec": with_data}),
                Err(Blocker::EmptyDir),
            ),
        ] {
            let pod = serde_json::from_value(pod).unwrap();
            assert_eq!(must_leave(&pod, Policy::default()), expected);
            assert_eq!(must_leave(&pod, forced), expected.or(Ok(true)));
        }
    }
}
