//! PersistentVolumes with the same driver and handle are one disk. They are planned together, because each alone could
//! be attached to another node.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};

use super::decide::{self, Observed, Wanted};
use super::names;

/// The index of CSI volumes and nodes by disk, and the pseudo-namespace of the queue keys of disks.
pub(super) const INDEX: &str = "disk";

/// See [`INDEX`].
pub(super) fn of_volume(volume: &PersistentVolume) -> Vec<String> {
    let source = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
    source.map(names::volume).into_iter().collect()
}

/// The disks that are attached to a node.
pub(super) fn of_node(node: &Node) -> Vec<String> {
    let mut disks = decide::attached(node);
    disks.retain(|disk| disk.starts_with(names::PREFIX));
    disks
}

/// Whether a node wants the disk and has no attachment yet.
pub(super) fn lacks_attachment(seen: &Observed) -> bool {
    let has = |node: &str| {
        seen.attachments
            .iter()
            .any(|one| one.object.spec.node_name == node)
    };
    seen.wanted.iter().any(|wanted| !has(decide::name(&wanted.node)))
}

/// The volume that stands for the disk, and all nodes that want the disk. A wanted volume is preferred, because
/// attachers refuse one that is being deleted.
pub(super) fn merge(
    mut aliases: Vec<(Arc<PersistentVolume>, Vec<Wanted>)>,
) -> (Option<Arc<PersistentVolume>>, Vec<Wanted>) {
    aliases.sort_by_cached_key(|(volume, wanted)| (wanted.is_empty(), volume.metadata.name.clone()));
    let volume = aliases.first().map(|(volume, _)| volume.clone());
    let mut by_node: BTreeMap<Option<String>, Wanted> = BTreeMap::new();
    for Wanted { node, pods } in aliases.into_iter().flat_map(|(_, wanted)| wanted) {
        let entry = by_node.entry(node.metadata.name.clone());
        entry
            .or_insert(Wanted {
                node,
                pods: Vec::new(),
            })
            .pods
            .extend(pods);
    }
    (volume, by_node.into_values().collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::decide::reconcile;
    use super::*;
    use crate::testing::{both_clocks, merged, object};

    fn alias(name: &str, nodes: &[&str]) -> (Arc<PersistentVolume>, Vec<Wanted>) {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "h"}});
        let volume = object(json!({"metadata": {"name": name}, "spec": spec}));
        let managed = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
        let wanted = |node: &&str| Wanted {
            node: Arc::new(object(
                json!({"metadata": {"name": node, "annotations": managed}}),
            )),
            pods: Vec::new(),
        };
        (Arc::new(volume), nodes.iter().map(wanted).collect())
    }

    #[test]
    fn disk_with_several_volumes_is_attached_to_one_node() {
        let aliases = vec![alias("a", &[]), alias("c", &["n1", "n2"]), alias("b", &["n1"])];
        assert_eq!(of_volume(&aliases[0].0), of_volume(&aliases[1].0));
        let (volume, wanted) = merge(aliases);
        assert_eq!(wanted.len(), 2);
        let seen = Observed {
            volume,
            wanted,
            attachments: Vec::new(),
            former_nodes: Vec::new(),
            forces: true,
        };
        let actions = merged(reconcile(&seen, both_clocks(0))).actions;
        assert_eq!(actions.len(), 1);
        assert_eq!(actions[0].body["spec"]["source"]["persistentVolumeName"], "b");
    }

    #[test]
    fn recreated_volume_waits_for_the_former_attachment() {
        for node in ["n1", "n2"] {
            let (volume, wanted) = merge(vec![alias("new", &[node])]);
            let seen = Observed {
                volume,
                wanted,
                attachments: Vec::new(),
                former_nodes: vec!["n1".into()],
                forces: true,
            };
            assert!(lacks_attachment(&seen));
            assert!(
                merged(reconcile(&seen, both_clocks(0))).actions.is_empty(),
                "{node}"
            );
        }
    }
}
