//! Compares two versions of a node's settings with their defaults filled in, so that only real changes show.

use serde_json::{Value, json};

use super::{objects, units};
use crate::model::changes::{self, Change};
use crate::model::cluster::Cluster;
use crate::model::configuration::{Arg, drop_unset, overlay, parse_flags};
use crate::model::patches;
use crate::model::settings::Settings;

pub fn between(old: &Settings, new: &Settings) -> Vec<Change> {
    changes::between(
        &documents(&with_default_flags(old, new)),
        &documents(&with_default_flags(new, old)),
    )
}

fn flags_of(settings: &Settings, name: &str) -> Vec<Arg> {
    let all = units::of(settings).unwrap_or_default();
    let unit = all.iter().find(|unit| unit.name == name);
    unit.map(|unit| parse_flags(unit.command.iter().skip(1)))
        .unwrap_or_default()
}

fn extra_args(cluster: &mut Cluster) -> [(&'static str, &mut Vec<Arg>); 7] {
    let Cluster { config, keelson, .. } = cluster;
    [
        ("kube-store", &mut config.etcd.local.extra_args),
        ("kube-apiserver", &mut config.api_server.extra_args),
        (
            "kube-controller-manager",
            &mut config.controller_manager.extra_args,
        ),
        ("kube-scheduler", &mut config.scheduler.extra_args),
        ("kube-proxy", &mut keelson.proxy.extra_args),
        ("cluster-dns", &mut keelson.dns.extra_args),
        ("keelson-network", &mut keelson.network.extra_args),
    ]
}

/// Adds kubeadm's own value of each flag that only the `other` settings name.
fn with_default_flags(settings: &Settings, other: &Settings) -> Settings {
    let (mut filled, mut other) = (settings.clone(), other.cluster.clone());
    let lists = extra_args(&mut filled.cluster).into_iter();
    for ((unit, own), (_, named)) in lists.zip(extra_args(&mut other)) {
        named.retain(|arg| own.iter().all(|set| set.name != arg.name));
        if !named.is_empty() {
            let flags = flags_of(settings, unit).into_iter();
            own.extend(flags.filter(|flag| named.iter().any(|arg| arg.name == flag.name)));
        }
    }
    filled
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

    fn with_flags(flags: &[&str]) -> Settings {
        let mut settings = crate::testing::sample();
        settings.cluster.config.api_server.extra_args = parse_flags(flags);
        settings
    }

    #[test]
    fn shows_kubeadms_own_value_of_a_flag() {
        let (plain, changed) = (with_flags(&[]), with_flags(&["--enable-admission-plugins=X"]));
        assert!(describe(&plain, &changed).ends_with("[enable-admission-plugins]: NodeRestriction -> X"));
        assert!(describe(&changed, &plain).ends_with("[enable-admission-plugins]: X -> NodeRestriction"));
    }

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
