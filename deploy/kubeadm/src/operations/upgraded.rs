//! Finds control nodes that may still run an earlier release.

use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Node;
use keelson_client::watch_object;
use kube::{Api, Client};

use super::cluster;
use super::status::Report;
use crate::model::settings::Settings;

pub(crate) async fn other_old_control_node(
    client: &Client,
    settings: &Settings,
) -> anyhow::Result<Option<String>> {
    let nodes = Api::<Node>::all(client.clone());
    for name in cluster::all_control_nodes(client, settings).await?.into_keys() {
        if name != settings.node.name && !is_upgraded(nodes.get_opt(&name).await?.as_ref()) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

pub(crate) async fn wait_for_other_control_nodes(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    while let Some(name) = other_old_control_node(client, settings).await? {
        let mut versions = watch_object(Api::<Node>::all(client.clone()), &name);
        while let Some(version) = versions.try_next().await? {
            // A node that has left the cluster ends the wait too.
            if is_upgraded(version.as_ref())
                || !cluster::all_control_nodes(client, settings)
                    .await?
                    .contains_key(&name)
            {
                break;
            }
        }
    }
    Ok(())
}

/// A running program proves nothing, because its upgrade may still fail. The agent restarts after that point.
fn is_upgraded(node: Option<&Node>) -> bool {
    node.and_then(Report::of)
        .is_some_and(|report| report.version == keelson_base::version::FULL)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_report_of_this_version_counts_as_upgraded() {
        let node = |version: &str| -> Node {
            let report = json!({"version": version}).to_string();
            serde_json::from_value(json!({"metadata": {"annotations": {"keelson.io/status": report}}}))
                .unwrap()
        };
        assert!(is_upgraded(Some(&node(keelson_base::version::FULL))));
        assert!(!is_upgraded(Some(&node("v1.36.0+keelson.0.2.0"))));
        assert!(!is_upgraded(Some(&Node::default())));
        assert!(!is_upgraded(None));
    }
}
