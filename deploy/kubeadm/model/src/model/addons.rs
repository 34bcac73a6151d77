//! The essential add-ons and their identities.

pub mod optional;
pub mod placement;

use crate::model::cluster::Cluster;
use crate::model::configuration::Arg;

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

impl Addon {
    /// The add-on's user on a worker.
    #[doc(hidden)]
    pub fn worker_user(self, node: &str) -> String {
        format!("{}:{node}", self.group)
    }
}

/// The identities of the optional add-ons that workers can run.
pub fn optional_on_workers() -> impl Iterator<Item = Addon> {
    optional::ALL
        .into_iter()
        .filter(|addon| addon.on_workers)
        .filter_map(|addon| addon.identity)
}

/// Every user that a worker can act as.
pub fn worker_users(node: &str) -> Vec<String> {
    let addons = ALL.into_iter().chain(optional_on_workers());
    addons
        .map(|addon| addon.worker_user(node))
        .chain([format!("system:node:{node}")])
        .collect()
}

/// The API server's environment variable that hides pod environments from the add-ons that watch all pods. Upstream's
/// server ignores it.
pub(crate) fn pod_summary_groups() -> Arg {
    let groups = [Some(NETWORK), optional::LOGS.identity]
        .into_iter()
        .flatten()
        .map(|addon| addon.group);
    Arg::new("KEELSON_POD_SUMMARY_GROUPS", Vec::from_iter(groups).join(","))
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
