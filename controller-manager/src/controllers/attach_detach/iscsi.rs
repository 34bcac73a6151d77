//! Grants iSCSI volumes to nodes. Pure.
//!
//! Kubelets log in themselves, so an attachment is only an entry in `volumesAttached`. It keeps two nodes from
//! mounting a ReadWriteOnce disk.

use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_controller::Plan;
use keelson_rules::iscsi::{PREFIX, volume_name};

use super::decide::{self, Wanted};

use crate::pod_cache::CachedPod;

/// The index of volumes, pods and nodes by iSCSI volume name, and the namespace of such names in the queue.
pub const INDEX: &str = "iscsi";

pub fn of_volume(volume: &PersistentVolume) -> Vec<String> {
    let source = volume.spec.iter().flat_map(|spec| &spec.iscsi);
    source
        .map(|disk| volume_name(&disk.target_portal, &disk.iqn, disk.lun))
        .collect()
}

/// A pod's inline volumes.
pub fn of_pod(pod: &CachedPod) -> Vec<String> {
    pod.spec
        .iscsi_volumes
        .iter()
        .map(|disk| volume_name(&disk.target_portal, &disk.iqn, disk.lun))
        .collect()
}

/// The volumes attached to a node.
pub fn of_node(node: &Node) -> Vec<String> {
    decide::attached(node)
        .into_iter()
        .filter(|name| name.starts_with(PREFIX))
        .collect()
}

/// A node that the volume is attached to.
#[derive(Clone)]
pub struct Holder {
    pub node: Arc<Node>,
    /// The Node object was deleted or replaced; the machine may still have the disk mounted.
    pub is_deleted: bool,
    /// Since when no pod there wants the volume.
    pub idle_since: Option<Instant>,
}

/// What is known of one volume.
pub struct Observed {
    pub name: String,
    /// The PersistentVolumes that describe it.
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub wanted: Vec<Wanted>,
    pub attached: Vec<Arc<Node>>,
    /// Whether to detach from unready nodes after a timeout.
    pub forces: bool,
}

/// The holders now, given those of the previous round.
pub fn next_holders(seen: &Observed, before: &[Holder], now: Instant) -> Vec<Holder> {
    let same = |a: &Node, b: &Node| a.metadata.name == b.metadata.name;
    let present = seen.attached.iter().map(|node| {
        let since = before
            .iter()
            .find(|old| same(&old.node, node))
            .and_then(|old| old.idle_since);
        let is_wanted = seen.wanted.iter().any(|wanted| same(&wanted.node, node));
        Holder {
            node: node.clone(),
            is_deleted: false,
            idle_since: (!is_wanted).then(|| since.unwrap_or(now)),
        }
    });
    let deleted = before.iter().filter(|old| old.is_deleted).filter_map(|old| {
        let since = old.idle_since.unwrap_or(now);
        decide::unmount_wait_left(since, now)?;
        Some(Holder {
            idle_since: Some(since),
            ..old.clone()
        })
    });
    present.chain(deleted).collect()
}

/// Detaches the volume from nodes that have released it, and attaches it where its access modes allow.
pub fn reconcile(seen: &Observed, holders: &[Holder], now: Instant) -> Vec<Plan> {
    let mut plans = Vec::new();
    for holder in holders {
        let Some(since) = holder.idle_since else { continue };
        let (left, mut plan) = (decide::unmount_wait_left(since, now), Plan::nothing());
        if holder.is_deleted {
            plan.again_after(left.unwrap_or_default());
        } else if decide::may_detach(
            &holder.node,
            |name| *name == seen.name,
            seen.forces,
            left,
            &mut plan,
        ) {
            let mut names = decide::attached(&holder.node);
            names.retain(|name| *name != seen.name);
            plan.actions.push(decide::write(&holder.node, names));
        }
        plans.push(plan);
    }
    let exclusive = seen.volumes.iter().find(|volume| decide::is_exclusive(volume));
    let mut owners: Vec<&str> = holders.iter().map(|holder| decide::name(&holder.node)).collect();
    for wanted in seen.wanted.iter().filter(|one| decide::is_managed(&one.node)) {
        let (node, mut names) = (decide::name(&wanted.node), decide::attached(&wanted.node));
        if names.contains(&seen.name) {
            continue;
        }
        match exclusive.filter(|_| owners.iter().any(|owner| *owner != node)) {
            Some(volume) => plans.push(decide::refuse(Some(volume), wanted, &seen.wanted, &owners)),
            None => {
                owners.push(node);
                names.push(seen.name.clone());
                plans.push(Plan::of(vec![decide::write(&wanted.node, names)]));
            }
        }
    }
    plans
}

#[cfg(test)]
mod tests {
    use super::decide::tests::{events, node, read, wanted};
    use super::*;
    use crate::testing::{instant, merged};

    const DISK: &str = "kubernetes.io/iscsi/p:iqn.x:1";

    fn observed(mode: &str, wanting: &[&str], attached: Option<Arc<Node>>) -> Observed {
        Observed {
            name: DISK.into(),
            volumes: vec![read(serde_json::json!({"spec": {"accessModes": [mode]}}))],
            wanted: wanting
                .iter()
                .map(|name| wanted(&node(name, "True", &[DISK], &[])))
                .collect(),
            attached: attached.into_iter().collect(),
            forces: true,
        }
    }

    fn after(seconds: i64, seen: &Observed, before: &[Holder]) -> Vec<String> {
        let (first, now) = (next_holders(seen, before, instant(0)), instant(seconds));
        events(&merged(reconcile(seen, &next_holders(seen, &first, now), now)))
    }

    #[test]
    fn only_one_node_gets_a_read_write_once_disk() {
        let both = |mode| after(0, &observed(mode, &["a", "b"], None), &[]);
        assert_eq!(both("ReadWriteOnce"), ["tell a 1", "FailedAttachVolume"]);
        assert_eq!(both("ReadOnlyMany"), ["tell a 1", "tell b 1"]);
    }

    #[test]
    fn detaches_after_the_unmount_or_the_timeout_of_an_unready_node() {
        for (ready, in_use, seconds, detach) in [
            ("True", "", 0, &["tell a 0"][..]),
            ("True", DISK, 999, &[]),
            ("Unknown", DISK, 359, &[]),
            ("Unknown", DISK, 360, &["tell a 0", "ForcedDetach"]),
        ] {
            let seen = observed(
                "ReadWriteOnce",
                &["b"],
                Some(node("a", ready, &[in_use], &[DISK])),
            );
            let expected = [detach, &["FailedAttachVolume"]].concat();
            assert_eq!(after(seconds, &seen, &[]), expected, "{ready} {seconds}");
        }
    }

    #[test]
    fn deleted_node_keeps_the_disk_until_the_timeout() {
        let deleted = [Holder {
            node: node("a", "True", &[DISK], &[DISK]),
            is_deleted: true,
            idle_since: None,
        }];
        let seen = observed("ReadWriteOnce", &["b"], None);
        assert_eq!(after(359, &seen, &deleted), ["FailedAttachVolume"]);
        assert_eq!(after(360, &seen, &deleted), ["tell b 1"]);
    }

    #[test]
    fn attaches_nothing_to_an_unmanaged_node() {
        let mut seen = observed("ReadWriteOnce", &["a"], None);
        Arc::make_mut(&mut seen.wanted[0].node).metadata.annotations = None;
        assert!(after(0, &seen, &[]).is_empty());
    }
}
