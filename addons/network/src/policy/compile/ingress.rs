//! Treats the ingress proxy, a process on each node, as a pod in its own namespace. Pure.
//!
//! A node's addresses cannot identify the proxy, because masqueraded traffic has them too. So its node gives its
//! connections the source [`ingress_address`], and other nodes admit that address as they would a pod's.
//!
//! Only connections that need the identity get it. Those that an `ipBlock` or a rule without peers admits keep their
//! source, so they still reach nodes that do not know the identity.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::networking::v1::{NetworkPolicyPeer, NetworkPolicySpec};
use kube::ResourceExt;

use super::{Allow, Cluster, Compiler, Direction, Labels, Rule, matches, rules_of};
use crate::plan::ingress_address;
use crate::policy::budget::Budget;
use crate::policy::peer::{Addresses, Peer, blocks};

const NAMESPACE: &str = "keelson-ingress";
const NAME_LABEL: &str = "app.kubernetes.io/name";

/// The sources of the local proxy's connections. In each [`Allow`], `local` holds pods of other nodes.
#[derive(Default)]
pub struct Sources {
    /// This node's identity, at most one address for each family.
    pub addresses: Vec<IpAddr>,
    /// Admitted with the source that they have. These take precedence.
    pub kept: Vec<Allow>,
    /// Admitted with the identity.
    pub translated: Vec<Allow>,
}

/// The identities of the nodes that `is_wanted` accepts by name, unless a pod has the address.
fn addresses<T>(
    cluster: &Cluster,
    pods: &BTreeMap<IpAddr, T>,
    is_wanted: impl Fn(&str) -> bool,
) -> Addresses {
    let nodes = cluster
        .pod_ranges
        .iter()
        .filter(|(name, _)| is_wanted(name.as_str()));
    let identities = nodes.flat_map(|(_, ranges)| ranges.iter().copied().filter_map(ingress_address));
    identities.filter(|ip| !pods.contains_key(ip)).collect()
}

/// The identities of all nodes but `node`, whose own traffic passes no policy.
pub(super) fn remote_addresses<T>(cluster: &Cluster, pods: &BTreeMap<IpAddr, T>, node: &str) -> Addresses {
    addresses(cluster, pods, |name| name != node)
}

impl Compiler<'_> {
    /// Whether the `peers` of a policy in `namespace` select the proxy.
    pub(super) fn selects_ingress(&self, namespace: &str, peers: &[NetworkPolicyPeer]) -> bool {
        let labels = Labels::from([(NAME_LABEL.to_owned(), NAMESPACE.to_owned())]);
        self.selects(namespace, peers, NAMESPACE, &labels)
    }

    /// A namespace whose rules do not all fit gets none, and is added to `over_limit`.
    pub(super) fn ingress_sources(&self, node: &str, over_limit: &mut BTreeSet<String>) -> Sources {
        let mut namespaces: BTreeMap<&str, Vec<&NetworkPolicySpec>> = BTreeMap::new();
        for policy in &self.cluster.policies {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            namespaces
                .entry(namespace)
                .or_default()
                .extend(policy.spec.as_ref());
        }
        let mut sources = Sources {
            addresses: Vec::from_iter(addresses(self.cluster, &self.endpoints, |name| name == node)),
            ..Sources::default()
        };
        for (namespace, specs) in namespaces {
            match self.sources_in(namespace, &specs) {
                Some((kept, translated)) => {
                    sources.kept.extend(kept);
                    sources.translated.extend(translated);
                }
                None => _ = over_limit.insert(namespace.to_owned()),
            }
        }
        sources
    }

    /// The kept and the translated connections to one namespace. `None` if they exceed its budget.
    fn sources_in(&self, namespace: &str, specs: &[&NetworkPolicySpec]) -> Option<(Vec<Allow>, Vec<Allow>)> {
        let (mut kept, mut translated, mut budget) = (Vec::new(), Vec::new(), Budget::default());
        let mut rules = specs.iter().copied().flat_map(ingress_rules);
        if !rules.any(|(peers, _)| self.selects_ingress(namespace, peers)) {
            return Some((kept, translated));
        }
        let remote = self
            .endpoints
            .iter()
            .filter(|(_, end)| end.namespace == namespace && !end.is_local);
        let remote = Vec::from_iter(remote.filter_map(|(ip, end)| Some((*ip, end.pod?.labels()))));
        for &spec in specs {
            let selected = remote
                .iter()
                .filter(|(_, labels)| matches(spec.pod_selector.as_ref(), labels));
            let pods: Addresses = selected.map(|(ip, _)| *ip).collect();
            for (peers, ports) in ingress_rules(spec).into_iter().filter(|_| !pods.is_empty()) {
                let mut allow = |peer: &Peer| {
                    let count = ports.len().max(1);
                    let fits =
                        budget.take_rules(count) && budget.take_addresses((pods.len() + peer.size()) * count);
                    fits.then(|| self.allow(Direction::Ingress, &pods, peer, ports, &mut budget))?
                };
                for peer in blocks(peers).chain(peers.is_empty().then_some(Peer::Any)) {
                    kept.extend(allow(&peer)?);
                }
                if self.selects_ingress(namespace, peers) {
                    translated.extend(allow(&Peer::Any)?);
                }
            }
        }
        Some((kept, translated))
    }
}

fn ingress_rules(spec: &NetworkPolicySpec) -> Vec<Rule<'_>> {
    rules_of(spec, Direction::Ingress).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, from_value, json};

    use super::super::compile;
    use super::*;

    /// Node `two` has the only pod, and one policy admits `peers` to it.
    fn cluster(peers: &Value) -> Cluster {
        let spec = json!({"policyTypes": ["Ingress"], "ingress": [{"from": peers}]});
        let policy = json!({"metadata": {"namespace": "x"}, "spec": spec});
        let pod = json!({"metadata": {"namespace": "x"}, "spec": {"nodeName": "two", "containers": []},
            "status": {"podIPs": [{"ip": "10.244.2.2"}]}});
        let namespace = json!({"metadata": {"labels": {"kubernetes.io/metadata.name": NAMESPACE}}});
        let node = |name: &str, range: &str| (name.to_owned(), vec![range.parse().unwrap()]);
        Cluster {
            policies: vec![Arc::new(from_value(policy).unwrap())],
            pods: vec![Arc::new(from_value(pod).unwrap())],
            namespaces: [(NAMESPACE.to_owned(), Arc::new(from_value(namespace).unwrap()))].into(),
            pod_ranges: [node("one", "10.244.1.0/24"), node("two", "10.244.2.0/24")].into(),
            ..Cluster::default()
        }
    }

    #[test]
    fn both_nodes_use_the_identity_only_where_a_selector_matches_the_ingress() {
        let named = |name: &str| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
        let app = |name: &str| json!({"matchLabels": {NAME_LABEL: name}});
        let (all, nodes) = (
            json!({"namespaceSelector": {}}),
            json!({"ipBlock": {"cidr": "192.0.2.0/24"}}),
        );
        let identity = IpAddr::from([10, 244, 1, 255]);
        for (peers, is_admitted, kept) in [
            (json!([all]), true, 0),
            (json!([all, nodes]), true, 1),
            (
                json!([{"namespaceSelector": named(NAMESPACE), "podSelector": app(NAMESPACE)}]),
                true,
                0,
            ),
            (
                json!([{"namespaceSelector": named(NAMESPACE), "podSelector": app("other")}]),
                false,
                0,
            ),
            (json!([{"namespaceSelector": named("other")}]), false, 0),
            (json!([{"podSelector": app(NAMESPACE)}]), false, 0),
            (json!([nodes]), false, 0),
        ] {
            let cluster = cluster(&peers);
            let sender = compile(&cluster, &[], "one").sources;
            assert_eq!(sender.addresses, [identity]);
            assert_eq!(
                (!sender.translated.is_empty(), sender.kept.len()),
                (is_admitted, kept),
                "{peers}"
            );
            let receiver = compile(&cluster, &[], "two");
            let admits = |allow: &Allow| !allow.local.is_empty() && allow.peer.contains(&identity);
            assert_eq!(receiver.ingress.iter().any(admits), is_admitted, "{peers}");
            assert!(receiver.sources.translated.is_empty());
        }
    }
}
