//! How many nodes the pod range has room for. Each node takes a block of it, and the range cannot be widened.

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use super::verdict::{Observations, Verdict};
use crate::model::cluster::Cluster;
use crate::model::configuration::flag_value;

/// A new cluster with room for fewer nodes gets a warning.
const NODES_MIN: usize = 8;
const ALLOCATOR: &str = "kube-controller-manager";

/// The range that runs out first.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct PodRange {
    range: IpNet,
    nodes_max: usize,
}

impl PodRange {
    /// `None` if the controller manager assigns no blocks.
    pub(crate) fn of(cluster: &Cluster) -> Option<Self> {
        let flags = &cluster.config.controller_manager.extra_args;
        let flag = |name: &str| flag_value(flags, name);
        if flag("allocate-node-cidrs") == Some("false") {
            return None;
        }
        let measure = |text: &str| {
            let range: IpNet = text.parse().ok()?;
            let (name, default) = match range {
                IpNet::V4(_) => ("node-cidr-mask-size-ipv4", 24),
                IpNet::V6(_) => ("node-cidr-mask-size-ipv6", 64),
            };
            let given = flag(name).or(flag("node-cidr-mask-size"));
            let block: u8 = given.and_then(|size| size.parse().ok()).unwrap_or(default);
            let bits = block.checked_sub(range.prefix_len());
            let nodes_max = bits.map_or(0, |bits| 2_usize.saturating_pow(bits.into()));
            Some(Self { range, nodes_max })
        };
        let all = cluster.pod_cidr().split(',').filter_map(measure);
        all.min_by_key(|one| one.nodes_max)
    }

    pub(crate) fn warning(self) -> Option<String> {
        (self.nodes_max < NODES_MIN).then(|| {
            format!(
                "the pod range {} has room for only {} of the cluster's nodes, and cannot be widened later: \
                 choose a larger --pod-network-cidr unless that is enough",
                self.range, self.nodes_max
            )
        })
    }
}

impl Verdict {
    /// A used-up range is a problem of each node that waits for a block, and otherwise a notice.
    pub(super) fn apply_pod_range(&mut self, seen: &Observations) {
        let has_block = |node: &&Node| node.spec.as_ref().is_some_and(|spec| spec.pod_cidr.is_some());
        let taken = seen.nodes.iter().filter(has_block).count();
        let Some(PodRange { range, nodes_max }) = seen.pod_range.filter(|range| taken >= range.nodes_max)
        else {
            return;
        };
        let text = format!(
            "the pod range {range} is used up ({taken} of {nodes_max} blocks), so no further node can run pods; \
             delete a Node that is gone, or create a cluster with a larger --pod-network-cidr"
        );
        for node in seen.nodes.iter().filter(|node| !has_block(node)) {
            // Another pod network may assign addresses by itself.
            if let Some(status) = self
                .nodes
                .get_mut(&node.name_any())
                .filter(|status| !status.ready)
            {
                status
                    .report
                    .problems
                    .insert("pod-range".to_owned(), text.clone());
            }
        }
        if let Some(details) = seen.own.as_ref().and_then(|(name, _)| self.details.get_mut(name)) {
            details.facts.notices.entry(ALLOCATOR.to_owned()).or_insert(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn range(pods: &str, flags: &[&str]) -> Option<PodRange> {
        let mut cluster = Cluster::default();
        cluster.config.networking.pod_subnet = Some(pods.into());
        cluster.config.controller_manager.extra_args = crate::model::configuration::parse_flags(flags);
        PodRange::of(&cluster)
    }

    #[test]
    fn warns_about_a_range_for_few_nodes() {
        for (pods, flags, nodes_max) in [
            ("10.244.0.0/16", &[][..], 256),
            ("10.244.0.0/24", &[], 1),
            ("10.244.0.0/24", &["--node-cidr-mask-size=28"], 16),
            ("10.244.0.0/16,fd00::/63", &[], 2),
        ] {
            let found = range(pods, flags).unwrap();
            assert_eq!(
                (found.nodes_max, found.warning().is_some()),
                (nodes_max, nodes_max < 8)
            );
        }
        assert_eq!(range("10.244.0.0/24", &["--allocate-node-cidrs=false"]), None);
    }

    #[test]
    fn node_without_a_block_has_a_row_once_the_range_is_used_up() {
        let nodes = json!([
            {"metadata": {"name": "one"}, "spec": {"podCIDR": "10.244.0.0/24"}},
            {"metadata": {"name": "two"}},
        ]);
        for (pods, has_row) in [("10.244.0.0/24", true), ("10.244.0.0/23", false)] {
            let verdict = Verdict::of(&Observations {
                nodes: from_value(nodes.clone()).unwrap(),
                pod_range: range(pods, &[]),
                ..Observations::default()
            });
            let rows =
                ["one", "two"].map(|name| verdict.nodes[name].report.problems.contains_key("pod-range"));
            assert_eq!(rows, [false, has_row]);
        }
    }
}
