//! The essential add-ons and their identities.

pub mod optional;

use crate::model::cluster::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addon {
    pub unit: &'static str,
    /// The kubeconfig's name without `.conf`.
    pub conf: &'static str,
    /// The user on control nodes.
    pub user: &'static str,
    /// The group on workers, where the user is `GROUP:NODE`.
    pub group: &'static str,
}

pub const PROXY: Addon = Addon {
    unit: "kube-proxy",
    conf: "kube-proxy",
    user: "system:kube-proxy",
    group: "keelson:kube-proxy",
};
pub const DNS: Addon = Addon {
    unit: "cluster-dns",
    conf: "cluster-dns",
    user: "keelson:cluster-dns",
    group: "keelson:cluster-dns",
};
pub const NETWORK: Addon = Addon {
    unit: "keelson-network",
    conf: "network",
    user: "keelson:network",
    group: "keelson:network",
};
pub const ALL: [Addon; 3] = [PROXY, NETWORK, DNS];

/// The add-ons that a cluster runs.
pub fn enabled(cluster: &Cluster) -> Vec<Addon> {
    let switches = [
        (PROXY, cluster.config.proxy.disabled),
        (NETWORK, cluster.keelson.network.disabled),
        (DNS, cluster.config.dns.disabled),
    ];
    switches
        .into_iter()
        .filter(|(_, disabled)| !disabled)
        .map(|(addon, _)| addon)
        .collect()
}
