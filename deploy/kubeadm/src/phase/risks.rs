//! Acts on the verdict about a node's settings: prints its warnings, and refuses what the command must not do.

use std::path::PathBuf;

use crate::host::system;
use crate::io::files;
use crate::io::output::warn;
use crate::model::cluster::Cluster;
use crate::model::configuration::Configuration;
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Node, Settings};
use crate::render::risks::{self, HostFacts, Verdict};

#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub(crate) struct Refused(Vec<String>);

/// Where new settings come from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Origin {
    /// The command's file, flags or patches, or the first node of a rollout.
    Operator,
    /// The cluster has them already, and the node follows.
    Cluster,
}

/// Judges a change of a running node.
pub(crate) fn judge_change(old: &Settings, new: &Settings, origin: Origin) -> Result<(), Refused> {
    let verdict = risks::of_change(old, new, &host_facts(old));
    let (refusals, warnings) = divide(verdict, origin, new.node.control_plane);
    if !refusals.is_empty() {
        return Err(Refused(refusals));
    }
    warnings.into_iter().for_each(warn);
    Ok(())
}

/// The refusals and the warnings. What the cluster already has must not keep a node from following it, unless that
/// would cut a control node off from its data.
fn divide(verdict: Verdict, origin: Origin, is_control_node: bool) -> (Vec<String>, Vec<String>) {
    let Verdict {
        fixed,
        conflicts,
        warnings,
    } = verdict;
    match origin {
        Origin::Operator => ([fixed, conflicts].concat(), warnings),
        Origin::Cluster if is_control_node => (fixed, [conflicts, warnings].concat()),
        Origin::Cluster => (Vec::new(), [fixed, conflicts, warnings].concat()),
    }
}

/// The recorded settings of this machine, if it has finished becoming a node.
pub(crate) fn running_node(new: &Settings) -> Option<Settings> {
    let recorded = Settings::load(&new.layout).ok().flatten();
    recorded.filter(|own| own.unfinished.is_none())
}

/// Nothing runs on such a node yet, and earlier releases accepted its settings, so a mismatch only warns.
pub(crate) fn warn_about_new_node(settings: &Settings) {
    risks::of_new_node(settings, &host_facts(settings))
        .into_iter()
        .for_each(warn);
}

/// Judges what a joining node adds to the cluster's settings, or what a single phase changes on a running one.
pub(crate) fn judge_join(new: &Settings) -> Result<(), Refused> {
    if let Some(mut old) = running_node(new) {
        old.cluster = new.cluster.clone();
        return judge_change(&old, new, Origin::Operator);
    }
    warn_about_new_node(new);
    if new.node.control_plane && !new.node.patches.is_empty() {
        let mut unpatched = new.clone();
        unpatched.node.patches.clear();
        // The patches of the other control nodes are not known here.
        for line in risks::of_change(&unpatched, new, &HostFacts::default()).fixed {
            warn(format!("unless every control node has the same patch, {line}"));
        }
    }
    Ok(())
}

/// Without a node's record, a file can only be compared with the defaults, which the cluster may not have.
pub(crate) fn warn_about_file(file: &Configuration, is_change: bool) -> anyhow::Result<()> {
    warnings_about_file(file, is_change)?.into_iter().for_each(warn);
    Ok(())
}

fn warnings_about_file(file: &Configuration, is_change: bool) -> anyhow::Result<Vec<String>> {
    if file.has("JoinConfiguration") {
        return Ok(Vec::new());
    }
    let mut node = Node {
        control_plane: true,
        kubelet_extra_args: file.init.node_registration.kubelet_extra_args.clone(),
        ..Node::default()
    };
    node.bind_port = file.init.local_api_endpoint.bind_port.unwrap_or(node.bind_port);
    let defaults = Settings {
        layout: Layout::default(),
        bin_dir: PathBuf::new(),
        manager: ServiceManager::None,
        node,
        cluster: Cluster::default(),
        unfinished: None,
    };
    let new = Settings {
        cluster: defaults.cluster.with(file)?,
        ..defaults.clone()
    };
    if !is_change {
        return Ok(risks::of_new_node(&new, &HostFacts::default()));
    }
    // The file may be meant for `init`, which is free to choose the fixed settings.
    let verdict = risks::of_change(&defaults, &new, &HostFacts::default());
    Ok([verdict.conflicts, verdict.warnings].concat())
}

fn host_facts(settings: &Settings) -> HostFacts {
    let addresses = system::addresses().into_iter();
    HostFacts {
        addresses: addresses.map(|(_, network)| network.addr()).collect(),
        pods: files::entries(&settings.layout.kubelet().join("pods")).len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::{self, parse_flags};

    #[test]
    fn a_node_may_follow_what_the_cluster_has_but_a_control_node_keeps_its_data() {
        let old = crate::testing::sample();
        let (mut mismatched, mut moved) = (old.clone(), old.clone());
        mismatched.cluster.kubelet = Some(serde_json::json!({"clusterDomain": "k8s.example"}));
        moved.cluster.config.api_server.extra_args = parse_flags(["--etcd-prefix=/other"]);
        judge_change(&old, &mismatched, Origin::Operator).unwrap_err();
        judge_change(&old, &mismatched, Origin::Cluster).unwrap();
        judge_change(&old, &moved, Origin::Operator).unwrap_err();
        judge_change(&old, &moved, Origin::Cluster).unwrap_err();
        moved.node.control_plane = false;
        judge_change(&old, &moved, Origin::Cluster).unwrap();
    }

    #[test]
    fn compares_a_file_with_the_defaults_away_from_a_node() {
        let warnings = |fields: &str| {
            let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration";
            let file = configuration::parse(&format!("{head}\n{fields}")).unwrap();
            warnings_about_file(&file, true).unwrap().concat()
        };
        assert_eq!(warnings("maxPods: 60"), "");
        assert!(warnings("clusterDomain: k8s.example").contains("networking.dnsDomain is cluster.local"));
    }
}
