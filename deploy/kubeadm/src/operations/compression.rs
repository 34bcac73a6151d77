//! Turns the store's compression on once no control node can be rolled back to a release that cannot read it.

use k8s_openapi::api::core::v1::Node;
use kube::Api;

use super::status::Report;
use super::{api, cluster};
use crate::host::store_client::Store;
use crate::io::output::{say, warn};
use crate::io::text;
use crate::model::settings::Settings;

/// For a store that has just been created. A failure only costs disk space, so it is a warning.
pub(crate) fn enable(settings: &Settings) {
    if settings.has_store() {
        report(Store::of(settings).compress_unless_chosen());
    }
}

/// For a node whose own upgrade can no longer be rolled back.
pub(crate) async fn enable_after_upgrade(settings: &Settings) {
    if !settings.has_store() {
        return;
    }
    match others_are_upgraded(settings).await {
        Ok(true) => enable(settings),
        Ok(false) => {}
        Err(error) => report(Err(error)),
    }
}

/// A running store member proves nothing, because its upgrade may still fail. The agent restarts after that point.
async fn others_are_upgraded(settings: &Settings) -> anyhow::Result<bool> {
    let client = api::any_admin(settings).await?;
    let nodes = Api::<Node>::all(client.clone());
    for name in cluster::all_control_nodes(&client, settings).await?.keys() {
        if *name != settings.node.name && !is_upgraded(nodes.get_opt(name).await?.as_ref()) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_upgraded(node: Option<&Node>) -> bool {
    node.and_then(Report::of)
        .is_some_and(|report| report.version == keelson_base::version::FULL)
}

fn report(changed: anyhow::Result<bool>) {
    match changed {
        Ok(true) => say("etcd", "Turned on the store's compression"),
        Ok(false) => {}
        Err(error) => warn(format!(
            "cannot turn on the store's compression; run 'kube-store compression on' later: {}",
            text::describe(&error)
        )),
    }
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
