//! Which API objects kubeadm owns, and how a deleted one is created again.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use kube::Client;
use kubeadm_model::api::{is_never_restored, set_never_restored};
use serde_json::{Value, json};

use crate::certificates::pki;
use crate::model::addons::{self, optional};
use crate::model::cluster::CONTROL_NODES;
use crate::model::owned::{ANNOTATION, is_exempt, name};
use crate::model::registries;
use crate::model::settings::Settings;
use crate::operations::addons::{manifest, selection};
use crate::operations::{api, backup, identity, repairs};
use crate::render::{objects, rbac, withdrawals};

/// The owned objects of one kind in one namespace.
pub(crate) struct Collection {
    /// One of them, for its kind and namespace.
    pub sample: Value,
    pub names: BTreeSet<String>,
}

/// The collections, by a key that can serve as a file name.
pub(crate) fn collections(settings: &Settings) -> anyhow::Result<BTreeMap<String, Collection>> {
    let mut all = BTreeMap::new();
    for sample in owned(settings)? {
        let parts = [&sample["kind"], &sample["metadata"]["namespace"]];
        let key = Vec::from_iter(parts.into_iter().filter_map(Value::as_str)).join(".");
        let name = name(&sample).to_owned();
        let collection = all.entry(key).or_insert(Collection {
            sample,
            names: BTreeSet::new(),
        });
        collection.names.insert(name);
    }
    Ok(all)
}

fn owned(settings: &Settings) -> anyhow::Result<Vec<Value>> {
    let secret = json!({"name": registries::SECRET, "namespace": "kube-system"});
    let mut all = vec![
        rbac::agents(),
        rbac::kubelet_client(),
        objects::cluster_info(settings, ""),
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": secret}),
    ];
    let maps = [
        "kubeadm-config",
        "kubelet-config",
        CONTROL_NODES,
        optional::CONFIG_MAP,
        backup::target::CONFIG_MAP,
        withdrawals::CONFIG_MAP,
    ];
    all.extend(maps.map(|name| objects::config_map(name, &Value::Null)));
    all.extend(rbac::configuration_rules());
    all.extend(rbac::bootstrap_rules());
    for addon in addons::enabled(&settings.cluster) {
        all.extend(rbac::addon_rules(addon, false));
        if addon == addons::DNS {
            all.push(objects::dns_service(settings)?);
            all.extend(rbac::dns_policy());
        } else if addon == addons::NETWORK {
            all.extend(rbac::network_policy_rules(true));
            all.extend(rbac::network_policy_dns_rules(true));
        }
    }
    for addon in &optional::ALL {
        let objects = manifest::objects_of(addon)?.into_iter();
        all.extend(objects.filter(|object| object["apiVersion"] == "rbac.authorization.k8s.io/v1"));
    }
    all.retain(|object| !withdrawals::is_switch(object));
    Ok(all)
}

/// False for an object of a disabled add-on, or in an add-on's deleted namespace. `addon disable` records the choice
/// before it deletes anything.
pub(crate) async fn is_wanted(client: &Client, copy: &Value) -> anyhow::Result<bool> {
    let Some(owner) = copy["metadata"]["labels"][manifest::OWNER_LABEL].as_str() else {
        return Ok(true);
    };
    if let Some(namespace) = copy["metadata"]["namespace"].as_str() {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        if !manifest::is_live(client, &namespace).await? {
            return Ok(false);
        }
    }
    let enabled = selection::fetch(client)
        .await?
        .context("the list of add-ons is missing")?;
    Ok(enabled.iter().any(|addon| addon.name == owner))
}

pub(crate) fn is_agent_binding(object: &Value) -> bool {
    name(object) == pki::AGENTS
}

/// Records whether existing objects are to stay deleted, for the commands and for agents that are not running.
pub(crate) async fn record_exemptions(client: &Client, objects: &[Value]) -> anyhow::Result<()> {
    for object in objects {
        set_never_restored(client, object, is_exempt(object)).await?;
    }
    Ok(())
}

/// Creates an object, unless it is withdrawn or another control node was faster.
pub(crate) async fn restore(client: &Client, settings: &Settings, copy: &Value) -> anyhow::Result<()> {
    let (kind, name) = (copy["kind"].as_str().unwrap_or_default(), name(copy));
    let create = async {
        let client = if is_agent_binding(copy) {
            &identity::super_admin(settings, &settings.local_server()).await?
        } else {
            client
        };
        if is_never_restored(client, copy).await? {
            return Ok(());
        }
        let objects = api::api_of(client, copy)?;
        // The copy may hold an operator's edits.
        let params = kube::api::PostParams {
            field_manager: Some(withdrawals::MANAGER.to_owned()),
            ..Default::default()
        };
        match objects
            .create(&params, &serde_json::from_value(copy.clone())?)
            .await
        {
            Ok(_) => {
                let message = format!(
                    "Created the deleted {kind} {name} again; to delete it for good, annotate it with \
                     {ANNOTATION}=false first"
                );
                repairs::record(client, settings, copy, "Restored", &message).await;
            }
            Err(error) => drop(objects.get_opt(name).await?.ok_or(error)?),
        }
        anyhow::Ok(())
    };
    create
        .await
        .with_context(|| format!("cannot restore {kind} {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owns_neither_another_dns_nor_the_bindings_that_operators_delete() {
        let mut settings = crate::testing::sample();
        let all = collections(&settings).unwrap();
        assert!(all["Service.kube-system"].names.contains("kube-dns"));
        let bindings = &all["ClusterRoleBinding"].names;
        assert!(bindings.contains("keelson:agents") && !bindings.contains("kubeadm:cluster-admins"));
        assert!(!bindings.contains("kubeadm:node-autoapprove-bootstrap"));
        settings.cluster.config.dns.disabled = true;
        assert!(
            !collections(&settings)
                .unwrap()
                .contains_key("Service.kube-system")
        );
    }

    /// An extension API server would not become ready without the right to watch them.
    #[test]
    fn installs_no_policy_with_parameters() {
        let mut all = owned(&crate::testing::sample()).unwrap();
        all.extend(
            optional::ALL
                .iter()
                .flat_map(|addon| manifest::objects_of(addon).unwrap()),
        );
        all.extend(rbac::expulsion("node"));
        all.retain(|object| !object["spec"]["paramKind"].is_null());
        assert_eq!(all, [] as [Value; 0]);
    }
}
