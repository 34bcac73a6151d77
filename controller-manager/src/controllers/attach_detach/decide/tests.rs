//! Attachments and detachments of one volume.

use serde_json::Value;

use super::*;
use crate::testing::{at, both_clocks, instant, merged};

const VOLUME: &str = "kubernetes.io/csi/d^h";

pub fn read<T: serde::de::DeserializeOwned>(value: Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value).unwrap())
}

pub fn node(name: &str, ready: &str, in_use: &[&str], attached: &[&str]) -> Arc<Node> {
    let attached: Vec<_> = attached
        .iter()
        .map(|name| json!({"name": name, "devicePath": ""}))
        .collect();
    let status = json!({"volumesInUse": in_use, "volumesAttached": attached,
                        "conditions": [{"type": "Ready", "status": ready}]});
    let metadata = json!({"name": name, "resourceVersion": "7", "annotations": {MANAGED: "true"}});
    read(json!({"metadata": metadata, "status": status}))
}

fn attachment(node: &Arc<Node>, attached: bool) -> Attachment {
    let spec =
        json!({"attacher": "d", "nodeName": node.metadata.name, "source": {"persistentVolumeName": "pv"}});
    let name = format!("on-{}", node.metadata.name.as_deref().unwrap());
    Attachment {
        object: read(json!({"metadata": {"name": name}, "spec": spec, "status": {"attached": attached}})),
        node: Some(node.clone()),
        idle_since: instant(0),
    }
}

pub fn wanted(node: &Arc<Node>) -> Wanted {
    Wanted {
        node: node.clone(),
        pods: vec![read(json!({"metadata": {"name": "p"}}))],
    }
}

fn observed(mode: &str) -> Observed {
    let spec = json!({"accessModes": [mode], "csi": {"driver": "d", "volumeHandle": "h"}});
    Observed {
        volume: Some(read(json!({"metadata": {"name": "pv"}, "spec": spec}))),
        wanted: Vec::new(),
        attachments: Vec::new(),
        former_nodes: Vec::new(),
        forces: true,
    }
}

fn plan(mode: &str, wanted: Vec<Wanted>, attachments: Vec<Attachment>, seconds: i64) -> Plan {
    let seen = Observed {
        wanted,
        attachments,
        ..observed(mode)
    };
    merged(reconcile(&seen, both_clocks(seconds)))
}

/// The verb and target of each action; for nodes, also the number of attached volumes.
pub fn events(plan: &Plan) -> Vec<String> {
    let action = |action: &Action| match action.target.kind.as_str() {
        "Node" => {
            assert_eq!(action.body["metadata"]["resourceVersion"], "7");
            let attached = action.body["status"]["volumesAttached"].as_array().unwrap();
            format!("tell {} {}", action.target.name, attached.len())
        }
        _ => format!(
            "{:?} {}",
            action.verb,
            action.body["spec"]["nodeName"]
                .as_str()
                .unwrap_or(&action.target.name)
        ),
    };
    let notes = plan.report.notes.iter().map(|note| note.reason.to_owned());
    plan.actions.iter().map(action).chain(notes).collect()
}

#[test]
fn attaches_then_updates_node_status() {
    let bare = node("a", "True", &[], &[]);
    let created = plan("ReadWriteOnce", vec![wanted(&bare)], vec![], 0);
    assert_eq!(events(&created), ["Create a"]);
    assert!(created.actions[0].target.name.starts_with("csi-"));
    let waits = plan(
        "ReadWriteOnce",
        vec![wanted(&bare)],
        vec![attachment(&bare, false)],
        0,
    );
    assert!(events(&waits).is_empty());
    let other = node("a", "True", &[], &["x"]);
    let done = plan(
        "ReadWriteOnce",
        vec![wanted(&other)],
        vec![attachment(&other, true)],
        0,
    );
    assert_eq!(events(&done), ["tell a 2"]);
    let knows = node("a", "True", &[], &[VOLUME]);
    let settled = plan(
        "ReadWriteOnce",
        vec![wanted(&knows)],
        vec![attachment(&knows, true)],
        0,
    );
    assert!(events(&settled).is_empty());
}

#[test]
fn attaches_nothing_to_an_unmanaged_node() {
    let unmanaged: Arc<Node> = read(json!({"metadata": {"name": "a"}}));
    assert!(events(&plan("ReadWriteOnce", vec![wanted(&unmanaged)], vec![], 0)).is_empty());
}

#[test]
fn one_node_at_a_time_unless_the_volume_allows_more() {
    let (a, b) = (
        node("a", "True", &[VOLUME], &[VOLUME]),
        node("b", "True", &[], &[]),
    );
    let both = |mode| plan(mode, vec![wanted(&a), wanted(&b)], vec![attachment(&a, true)], 0);
    assert_eq!(events(&both("ReadWriteOnce")), ["FailedAttachVolume"]);
    assert_eq!(events(&both("ReadWriteMany")), ["Create b"]);
    let fresh = plan("ReadWriteOnce", vec![wanted(&a), wanted(&b)], vec![], 0);
    assert_eq!(events(&fresh), ["Create a", "FailedAttachVolume"]);
}

#[test]
fn detaches_after_unmount() {
    let gone =
        |node: &Arc<Node>, seconds| plan("ReadWriteOnce", vec![], vec![attachment(node, true)], seconds);
    assert!(events(&gone(&node("a", "True", &[VOLUME], &[VOLUME]), 9999)).is_empty());
    let free = node("a", "True", &["x"], &["x", VOLUME]);
    assert_eq!(events(&gone(&free, 0)), ["tell a 1", "Delete on-a"]);

    let silent = node("a", "Unknown", &[VOLUME], &[VOLUME]);
    let early = gone(&silent, 60);
    assert_eq!(
        (events(&early).len(), early.retry_after),
        (0, Some(Duration::from_secs(300)))
    );
    assert_eq!(
        events(&gone(&silent, 360)),
        ["tell a 0", "Delete on-a", "ForcedDetach"]
    );

    let lost = |seconds| {
        let mut lost = attachment(&silent, true);
        lost.node = None;
        events(&plan("ReadWriteOnce", vec![], vec![lost], seconds))
    };
    assert_eq!((lost(0).len(), lost(360)), (0, vec!["Delete on-a".to_owned()]));
    let mut dead = silent.as_ref().clone();
    dead.spec.get_or_insert_default().taints = Some(vec![taints::taint(OUT_OF_SERVICE, "NoExecute", None)]);
    assert_eq!(events(&gone(&Arc::new(dead), 0)), ["tell a 0", "Delete on-a"]);
}

#[test]
fn attachment_of_a_deleted_volume_waits_for_its_own_disk_only() {
    let after = |in_use: &str| {
        let mut orphan = attachment(&node("a", "True", &[in_use], &[VOLUME]), true);
        Arc::make_mut(&mut orphan.object).metadata.name = names::attachment_of(VOLUME, "a");
        let seen = Observed {
            volume: None,
            wanted: vec![],
            attachments: vec![orphan],
            former_nodes: Vec::new(),
            forces: true,
        };
        events(&merged(reconcile(&seen, both_clocks(0))))
    };
    assert!(after(VOLUME).is_empty());
    let detached = after("kubernetes.io/csi/d^other");
    assert_eq!((detached.len(), detached[0].as_str()), (2, "tell a 0"));
}

#[test]
fn pods_get_events_for_success_and_failure() {
    let pods = [read(json!({"metadata": {"name": "p"}}))];
    let about = |status: Value| {
        let spec = json!({"attacher": "d", "nodeName": "a", "source": {"persistentVolumeName": "pv"}});
        let attachment: Arc<VolumeAttachment> = read(json!({"metadata": {}, "spec": spec, "status": status}));
        attachment_events(&attachment, &pods)
            .pop()
            .map(|note| note.message)
    };
    let failed = about(json!({"attached": false, "attachError": {"message": "no"}}));
    assert_eq!(
        failed.unwrap(),
        "AttachVolume.Attach failed for volume \"pv\" : no"
    );
    let succeeded = about(json!({"attached": true}));
    assert_eq!(
        succeeded.unwrap(),
        "AttachVolume.Attach succeeded for volume \"pv\" "
    );
    assert_eq!(about(json!({"attached": false})), None);
}

#[test]
fn reports_an_attacher_that_does_not_answer() {
    let node = node("a", "True", &[], &[]);
    let after = |seconds| {
        let mut silent = attachment(&node, false);
        Arc::make_mut(&mut silent.object).metadata.creation_timestamp = Some(Timestamp::UNIX_EPOCH.into());
        plan("ReadWriteOnce", vec![wanted(&node)], vec![silent], seconds)
    };
    assert_eq!(after(100), Plan::after(Duration::from_secs(20)));
    assert_eq!(events(&after(120)), ["FailedAttachVolume"]);
}

#[test]
fn node_stops_listing_a_volume_whose_attachment_is_gone() {
    let node = node("a", "True", &[], &["kubernetes.io/iscsi/x", VOLUME]);
    let own = names::attachment_of(VOLUME, "a").unwrap();
    assert_eq!(prune(&node, |name| name == own), Plan::nothing());
    assert_eq!(events(&prune(&node, |_| false)), ["tell a 1"]);
}

#[test]
fn step_of_the_wall_clock_forces_no_detach() {
    let silent = node("a", "Unknown", &[VOLUME], &[VOLUME]);
    let seen = Observed {
        attachments: vec![attachment(&silent, true)],
        ..observed("ReadWriteOnce")
    };
    let now = Now {
        wall: at(9999),
        monotonic: instant(60),
    };
    assert_eq!(reconcile(&seen, now), [Plan::after(Duration::from_secs(300))]);
}

#[test]
fn deleted_node_keeps_its_volume_without_force_detach() {
    let mut lost = attachment(&node("a", "Unknown", &[VOLUME], &[VOLUME]), true);
    lost.node = None;
    let seen = Observed {
        volume: None,
        wanted: vec![],
        attachments: vec![lost],
        former_nodes: Vec::new(),
        forces: false,
    };
    assert!(merged(reconcile(&seen, both_clocks(9999))).actions.is_empty());
}
