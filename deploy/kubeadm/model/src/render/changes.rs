//! Compares two versions of a node's settings with their defaults filled in, so that only real changes show.

use serde_json::{Value, json};

use super::objects;
use crate::model::changes::{self, Change};
use crate::model::configuration::{drop_unset, overlay};
use crate::model::patches;
use crate::model::settings::Settings;

pub fn between(old: &Settings, new: &Settings) -> Vec<Change> {
    changes::between(&documents(old), &documents(new))
}

/// The changes as text for the operator.
pub fn describe(old: &Settings, new: &Settings) -> String {
    changes::describe(&between(old, new))
}

fn documents(settings: &Settings) -> Value {
    let cluster = &settings.cluster;
    let (mut config, mut node) = (json!(cluster.config), json!(settings.node));
    overlay(&mut config, &cluster.resolved(&settings.endpoint()));
    node["patches"] = patches::by_target(&settings.node.patches);
    let mut proxy = cluster.proxy.clone();
    proxy.iter_mut().for_each(drop_unset);
    json!({
        "ClusterConfiguration": config,
        "KeelsonConfiguration": cluster.keelson,
        "KubeletConfiguration": objects::kubelet_configuration(settings).ok(),
        "KubeProxyConfiguration": proxy,
        "node": node,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_proxy_setting_equals_an_unset_one() {
        let [adopted, stored] = [
            json!({"mode": "nftables", "portRange": ""}),
            json!({"mode": "nftables"}),
        ]
        .map(|proxy| {
            let mut settings = crate::testing::sample();
            settings.cluster.proxy = Some(proxy);
            settings
        });
        assert!(between(&adopted, &stored).is_empty());
    }
}
