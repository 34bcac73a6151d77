//! Recognizes a cluster that is already as `kubeadm upgrade cluster` would leave it.

use anyhow::Context;
use k8s_openapi::api::core::v1::Node;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use super::Rollout;
use super::members::Member;
use super::upgrade::Request;
use crate::engine::journal;
use crate::model::orders::Package;
use crate::operations::status::{Health, Published, local, observe};
use crate::render::changes;

/// Whether neither the request nor an earlier rollout leaves anything to do.
pub(super) async fn is_done(
    rollout: &Rollout,
    request: &Request,
    packages: &[Package],
) -> anyhow::Result<bool> {
    let (own, mut new) = (&rollout.settings, rollout.settings.clone());
    if let Some(file) = &request.file {
        new.cluster = own.cluster.with(file)?;
    }
    let Some(hash) = local::settings_hash(&new) else {
        return Ok(false);
    };
    if !changes::between(own, &new).is_empty() || journal::path(&own.layout, "rollout").exists() {
        return Ok(false);
    }
    let client = rollout.client().await?;
    if observe::settings_hash(&client, own).await.as_ref() != Some(&hash) {
        return Ok(false);
    }
    let nodes = Api::<Node>::all(client).list(&ListParams::default()).await;
    let mut nodes = nodes.context("list the nodes")?.items;
    super::members::require_known(
        &super::members::in_order(&nodes, &Default::default(), ""),
        &request.skip,
    )?;
    nodes.retain(|node| node.name_any() == own.node.name || !request.skip.contains(&node.name_any()));
    Ok(!nodes.is_empty() && nodes.iter().all(|node| is_current(node, &hash, packages)))
}

/// A rollout also restarts stopped units and clears a failure, so those count as differences.
fn is_current(node: &Node, hash: &str, packages: &[Package]) -> bool {
    let Some(Published { report, facts }) = Published::of(node) else {
        return false;
    };
    let Some(receipt) = &facts.orders else {
        return false;
    };
    let is_installed = |package: &Package| {
        package.platform == receipt.platform && facts.package == Some(release_name(package))
    };
    facts.settings_hash.as_deref() == Some(hash)
        && (packages.is_empty() || packages.iter().any(is_installed))
        && receipt.history.error.is_none()
        && !Member::of(node, false).is_busy()
        && report
            .components
            .values()
            .all(|health| *health == Health::Healthy)
}

/// The name of the release directory into which a node unpacks the package.
pub(crate) fn release_name(package: &Package) -> String {
    format!("package-{:.16}", package.sha256)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn node_is_current_only_with_the_settings_and_the_package() {
        let platform = json!({"machine": 62, "format": "Deb"});
        let packages = [Package {
            sha256: "ab".into(),
            bytes: 1,
            platform: serde_json::from_value(platform.clone()).unwrap(),
            server: "192.0.2.1:1".parse().unwrap(),
        }];
        let check = |fields: Value, packages: &[Package]| {
            let ticket = crate::io::age::Identity::generate().recipient();
            let mut report = json!({"settingsHash": "a", "orders": {"ticket": ticket, "platform": platform}});
            crate::model::configuration::overlay(&mut report, &fields);
            let node = json!({"metadata": {"annotations": {"keelson.io/status": report.to_string()}}});
            is_current(&serde_json::from_value(node).unwrap(), "a", packages)
        };
        assert!(check(json!({}), &[]));
        assert!(check(json!({"package": "package-ab"}), &packages));
        assert!(!check(json!({}), &packages));
        assert!(!check(json!({"package": "package-cd"}), &packages));
        assert!(!check(json!({"settingsHash": "b"}), &[]));
        assert!(!check(json!({"orders": {"error": "failed"}}), &[]));
        assert!(!check(json!({"orders": {"running": true}}), &[]));
        assert!(!check(json!({"components": {"kubelet": "Down"}}), &[]));
    }
}
