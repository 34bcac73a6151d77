//! The API objects of an adoption: the shared record, the rights of adopted nodes, and upstream's kube-proxy DaemonSet.

use anyhow::Context;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Node;
use keelson_rules::field::Field;
use kube::api::{ListParams, Patch};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::installation::container_flags;
use crate::io::yaml;
use crate::model::adoption::{LABEL, Shared};
use crate::model::cluster::{CONTROL_NODES, Cluster};
use crate::model::configuration;
use crate::operations::cluster::config_maps;
use crate::operations::{api, encryption, status};
use crate::phase::upload::CONTROL_PLANE_ROLE;
use crate::render::{objects, rbac};

const CONFIG_MAP: &str = "keelson-adoption";
const KEY: &str = "adoption.json";
const PROXY: &str = "kube-proxy";

fn daemon_sets(client: &Client) -> Api<DaemonSet> {
    Api::namespaced(client.clone(), "kube-system")
}

/// The record, if a control node has been adopted. Until then, a kubelet has no right to ask.
pub(super) async fn fetch(client: &Client) -> anyhow::Result<Option<Shared>> {
    let found = match config_maps(client).get(CONFIG_MAP).await {
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return Ok(None),
        outcome => outcome.with_context(|| format!("read ConfigMap {CONFIG_MAP}"))?,
    };
    let text = found
        .data
        .and_then(|mut data| data.remove(KEY))
        .unwrap_or_default();
    serde_json::from_str(&text).with_context(|| format!("ConfigMap {CONFIG_MAP} is damaged"))
}

/// The names of the nodes that a label selector matches.
pub(super) async fn nodes(client: &Client, selector: &str) -> anyhow::Result<Vec<String>> {
    let listed = Api::<Node>::all(client.clone())
        .list_metadata(&ListParams::default().labels(selector))
        .await;
    Ok(listed
        .context("list the nodes")?
        .iter()
        .map(ResourceExt::name_any)
        .collect())
}

async fn document(client: &Client, name: &str, key: &str) -> anyhow::Result<Value> {
    let read = async {
        let text = config_maps(client)
            .get(name)
            .await?
            .data
            .and_then(|mut data| data.remove(key));
        yaml::only_document(text.context("it is missing")?.as_bytes(), "configuration")
    };
    read.await
        .with_context(|| format!("read {key} in ConfigMap {name}"))
}

/// A new record from upstream's objects. The cluster keeps its pod network and its DNS.
pub(super) async fn from_upstream(client: &Client) -> anyhow::Result<Shared> {
    let mut config = document(client, "kubeadm-config", "ClusterConfiguration").await?;
    configuration::take(&mut config, "/featureGates");
    let mut documents = vec![
        config,
        document(client, "kubelet-config", "kubelet").await?,
        configuration::document("KeelsonConfiguration", &json!({"network": {"disabled": true}})),
    ];
    let proxy = daemon_sets(client).get_opt(PROXY).await?;
    if proxy.is_some() {
        let mut config = document(client, PROXY, "config.conf").await?;
        configuration::drop_unset(&mut config);
        // Upstream's default, which also decides the addresses of node ports.
        if config["mode"].as_str().is_none_or(str::is_empty) {
            config["mode"] = "iptables".into();
        }
        documents.push(config);
    }
    let mut cluster = Cluster::from_uploaded(&[yaml::render_all(&documents)])?;
    cluster.config.dns.disabled = true;
    cluster.config.proxy.disabled = proxy.is_none();
    let container = proxy
        .as_ref()
        .and_then(|proxy| proxy.spec.as_option()?.template.spec.as_ref()?.containers.first());
    let flags = container.into_iter().flat_map(container_flags);
    cluster.keelson.proxy.extra_args = flags
        .filter(|arg| arg.name != "config" && arg.name != "hostname-override")
        .collect();
    Ok(Shared {
        cluster,
        control_nodes: nodes(client, CONTROL_PLANE_ROLE).await?,
        proxy_spec: proxy.map(|spec| json!(spec)),
    })
}

/// The rights that Keelson's agents need beyond those that upstream's kubeadm grants.
fn agent_rules() -> Vec<Value> {
    let mut rules = rbac::configuration_rules();
    rules.retain(|rule| {
        rule["metadata"]["name"]
            .as_str()
            .is_some_and(|name| name.starts_with("keelson:"))
    });
    rules
}

pub(super) async fn publish(client: &Client, shared: &Shared) -> anyhow::Result<()> {
    // First, because it holds the DaemonSet's original spec.
    api::ensure(
        client,
        &objects::config_map(CONFIG_MAP, &json!({KEY: serde_json::to_string(shared)?})),
    )
    .await?;
    api::maintain(
        client,
        &[agent_rules(), rbac::adoption_rules(CONFIG_MAP)].concat(),
    )
    .await?;
    let Some(original) = &shared.proxy_spec else {
        return Ok(());
    };
    // With OnDelete, the pods on the other nodes stay.
    let affinity = without_adopted_nodes(original["template"]["spec"]["affinity"].clone());
    place_proxy(client, affinity, json!({"type": "OnDelete"})).await
}

fn without_adopted_nodes(mut affinity: Value) -> Value {
    let terms =
        &mut affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    let mut alternatives = terms.as_array().cloned().unwrap_or_else(|| vec![json!({})]);
    for term in &mut alternatives {
        let mut expressions = term["matchExpressions"].as_array().cloned().unwrap_or_default();
        expressions.push(json!({"key": LABEL, "operator": "DoesNotExist"}));
        term["matchExpressions"] = expressions.into();
    }
    *terms = alternatives.into();
    affinity
}

async fn place_proxy(client: &Client, affinity: Value, strategy: Value) -> anyhow::Result<()> {
    let Some(found) = daemon_sets(client).get_opt(PROXY).await? else {
        return Ok(());
    };
    let mut object = json!(found);
    object["spec"]["template"]["spec"]["affinity"] = affinity;
    object["spec"]["updateStrategy"] = strategy;
    let replaced = daemon_sets(client)
        .replace(PROXY, &Default::default(), &serde_json::from_value(object)?)
        .await;
    replaced.map(drop).context("update the kube-proxy DaemonSet")
}

async fn patch_metadata(client: &Client, node: &str, metadata: Value) -> anyhow::Result<()> {
    let patch = Patch::Merge(json!({"metadata": metadata}));
    Api::<Node>::all(client.clone())
        .patch(node, &Default::default(), &patch)
        .await
        .map(drop)
        .context("update the Node")
}

pub(super) async fn set_label(client: &Client, node: &str, is_adopted: bool) -> anyhow::Result<()> {
    patch_metadata(
        client,
        node,
        json!({"labels": {LABEL: is_adopted.then_some("true")}}),
    )
    .await
}

pub(super) async fn remove_report(client: &Client, node: &str) -> anyhow::Result<()> {
    patch_metadata(client, node, json!({"annotations": {status::ANNOTATION: null}})).await
}

/// Deletes the objects, those that only an adoption needs, and last the record.
async fn delete_with_record(client: &Client, objects: Vec<Value>) -> anyhow::Result<()> {
    for object in objects
        .into_iter()
        .chain(rbac::adoption_rules(CONFIG_MAP))
        .chain([objects::config_map(CONFIG_MAP, &Value::Null)])
    {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        let objects = api::api_of(client, &object)?;
        let deleted = objects.delete(name, &Default::default()).await;
        api::is_found(deleted).with_context(|| format!("delete {name}"))?;
    }
    Ok(())
}

/// Undoes [`publish`] if no node is adopted any more. Returns the nodes that still are.
pub(super) async fn withdraw_if_unused(client: &Client) -> anyhow::Result<Vec<String>> {
    let adopted = nodes(client, LABEL).await?;
    if let Some(shared) = fetch(client).await?.filter(|_| adopted.is_empty()) {
        if let Some(mut original) = shared.proxy_spec {
            place_proxy(
                client,
                original["template"]["spec"]["affinity"].take(),
                original["updateStrategy"].take(),
            )
            .await?;
        }
        let created =
            [CONTROL_NODES, encryption::CONFIG_MAP].map(|name| objects::config_map(name, &Value::Null));
        delete_with_record(client, [agent_rules(), created.into()].concat()).await?;
    }
    Ok(adopted)
}

/// Deletes upstream's kube-proxy and the traces of the adoption.
pub(super) async fn conclude(client: &Client, shared: &Shared) -> anyhow::Result<()> {
    let proxy = [("apps/v1", "DaemonSet"), ("v1", "ConfigMap")].map(|(version, kind)| {
        json!({"apiVersion": version, "kind": kind,
            "metadata": {"name": PROXY, "namespace": "kube-system"}})
    });
    delete_with_record(
        client,
        if shared.proxy_spec.is_some() {
            proxy.into()
        } else {
            Vec::new()
        },
    )
    .await?;
    for node in nodes(client, LABEL).await? {
        set_label(client, &node, false).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excludes_adopted_nodes_from_each_affinity_term() {
        let affinity = |terms| {
            json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
                {"nodeSelectorTerms": terms}}})
        };
        let (own, added) = (
            json!({"key": "a", "operator": "Exists"}),
            json!({"key": LABEL, "operator": "DoesNotExist"}),
        );
        assert_eq!(
            without_adopted_nodes(Value::Null),
            affinity(json!([{"matchExpressions": [added]}]))
        );
        assert_eq!(
            without_adopted_nodes(affinity(
                json!([{"matchExpressions": [own]}, {"matchFields": [own]}])
            )),
            affinity(
                json!([{"matchExpressions": [own, added]}, {"matchFields": [own], "matchExpressions": [added]}])
            )
        );
    }
}
