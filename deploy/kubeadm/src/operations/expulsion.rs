//! Expelling a worker, and allowing its name again.

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::io::output::{say, warn};
use crate::model::settings::Settings;
use crate::operations::{api, cluster, tokens};
use crate::render::rbac;

/// Revokes a worker's identities and deletes its Node, endpoints and pods. Safe to run again after an interruption.
pub(crate) async fn expel(settings: &Settings, node: &str) -> anyhow::Result<()> {
    let client = connect(settings, node).await?;
    ensure!(
        node != settings.node.name
            && !cluster::all_control_nodes(&client, settings)
                .await?
                .contains_key(node),
        "{node} is a control node: it holds the CA keys, so revoking its certificates would not lock it out"
    );
    api::ensure_all(&client, &rbac::expulsion(node)).await?;
    say("expel", format!("Revoked the credentials of {node}"));
    // The Node goes first, so that the replacements of its pods are scheduled elsewhere.
    if remove(&Api::<Node>::all(client.clone()), node, None)
        .await
        .context("delete the Node")?
    {
        say("expel", format!("Deleted Node {node}"));
    } else {
        warn(format!("there is no Node {node}; check the name"));
    }
    for (namespace, name) in [
        ("kube-system", format!("kube-dns-{node}")),
        ("keelson-ingress", format!("{node}-ipv4")),
        ("keelson-ingress", format!("{node}-ipv6")),
    ] {
        let slices = Api::<EndpointSlice>::namespaced(client.clone(), namespace);
        remove(&slices, &name, None)
            .await
            .with_context(|| format!("delete EndpointSlice {namespace}/{name}"))?;
    }
    let count = delete_pods(&client, node).await?;
    say(
        "expel",
        format!("Deleted {count} pods. Replace the Secrets that this node could read"),
    );
    if tokens::any_exist(&client).await? {
        warn("a machine that knows a bootstrap token can join under another name: see 'kubeadm token list'");
    }
    Ok(())
}

/// Without a grace period: no kubelet will confirm the deletion, and a pod's tokens are valid until it is gone.
async fn delete_pods(client: &Client, node: &str) -> anyhow::Result<usize> {
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = Api::<Pod>::all(client.clone())
        .list_metadata(&on_node)
        .await
        .context("list the node's pods")?;
    for pod in &pods {
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
        // A StatefulSet reuses the name on another node.
        let removed = remove(
            &Api::<Pod>::namespaced(client.clone(), &namespace),
            &name,
            pod.uid(),
        )
        .await;
        removed.with_context(|| format!("delete pod {namespace}/{name}"))?;
    }
    Ok(pods.items.len())
}

/// Deletes an object at once, and drops its finalizers, because the worker may have set them. Returns whether it existed.
async fn remove<K>(api: &Api<K>, name: &str, uid: Option<String>) -> kube::Result<bool>
where
    K: kube::Resource + Clone + DeserializeOwned + std::fmt::Debug,
{
    let mut at_once = DeleteParams::default().grace_period(0);
    at_once.preconditions = Some(kube::api::Preconditions {
        uid,
        resource_version: None,
    });
    let is_gone = |error: &kube::Error| {
        matches!(error,
        kube::Error::Api(status) if matches!(status.code, 404 | 409 | 422))
    };
    let remaining = match api.delete(name, &at_once).await {
        Err(error) if is_gone(&error) => return Ok(false),
        deleted => deleted?.left(),
    };
    if let Some(object) = remaining.filter(|object| !object.finalizers().is_empty()) {
        let patch = Patch::Merge(json!({"metadata": {"uid": object.uid(), "finalizers": null}}));
        match api.patch(name, &PatchParams::default(), &patch).await {
            Err(error) if !is_gone(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(true)
}

/// Lifts an expulsion.
pub(crate) async fn readmit(settings: &Settings, node: &str) -> anyhow::Result<()> {
    let bindings = Api::<ClusterRoleBinding>::all(connect(settings, node).await?);
    let deleted = bindings
        .delete(&rbac::expulsion_name(node), &DeleteParams::default())
        .await;
    ensure!(
        api::is_found(deleted).context("delete the revocation")?,
        "{node} is not expelled"
    );
    say(
        "readmit",
        format!("{node} may register again. Its unexpired certificates are valid again too"),
    );
    Ok(())
}

pub(crate) async fn is_expelled(client: &Client, node: &str) -> anyhow::Result<bool> {
    let bindings = Api::<ClusterRoleBinding>::all(client.clone());
    Ok(bindings
        .get_metadata_opt(&rbac::expulsion_name(node))
        .await?
        .is_some())
}

async fn connect(settings: &Settings, node: &str) -> anyhow::Result<Client> {
    ensure!(
        keelson_machinery::names::is_dns1123_subdomain(node).is_empty(),
        "{node:?} is not a valid node name"
    );
    ensure!(!settings.cluster.agentless, "run 'kubeadm upgrade apply' first");
    api::any_admin(settings).await
}
