//! Decides to which nodes one volume is attached. Pure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, Node, PersistentVolume};
use k8s_openapi::api::storage::v1::{
    VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec, VolumeAttachmentStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_controller::{Action, Note, Plan, Verb};
use keelson_rules::taints::{self, OUT_OF_SERVICE};
use serde_json::json;

use super::{brake, names, refusal};
use crate::clock::{Now, time_left};
use crate::controllers::node_lifecycle::ready;
use crate::pod_cache::CachedPod;

/// How long to wait for an unready node to unmount a volume before it is force-detached.
const UNMOUNT_WAIT: Duration = Duration::from_secs(6 * 60);

/// The interval of the events about an attachment that its attacher has not answered.
const ATTACH_TIMEOUT_S: i64 = 120;

/// The annotation by which a kubelet leaves attaching to this controller.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// A node with pods that want the volume.
pub struct Wanted {
    pub node: Arc<Node>,
    pub pods: Vec<Arc<CachedPod>>,
}

/// An attachment of the volume.
pub struct Attachment {
    pub object: Arc<VolumeAttachment>,
    /// Its node, if there is one.
    pub node: Option<Arc<Node>>,
    /// Since when no pod needs it.
    pub idle_since: Instant,
}

/// The observed state of one volume.
pub struct Observed {
    /// `None` if it was deleted.
    pub volume: Option<Arc<PersistentVolume>>,
    pub wanted: Vec<Wanted>,
    pub attachments: Vec<Attachment>,
    /// The nodes that have the disk through a PersistentVolume that no longer describes it.
    pub former_nodes: Vec<String>,
    /// Whether to force-detach from unready nodes that still report the volume in use.
    pub forces: bool,
}

impl Observed {
    fn source(&self) -> Option<&CSIPersistentVolumeSource> {
        self.volume.as_ref()?.spec.as_ref()?.csi.as_ref()
    }
}

/// Attaches the volume where pods need it, and detaches it where none does and the node has unmounted it. A node's
/// status lists the volume only while it is attached: it is updated after an attach and before a detach.
/// Each node has a plan of its own, so that it does not depend on the others.
pub fn reconcile(seen: &Observed, now: Now) -> Vec<Plan> {
    let mut plans = seen.source().map_or_else(Vec::new, |source| attach(seen, source));
    for attachment in &seen.attachments {
        let mut plan = Plan::nothing();
        let wanted = (seen.wanted.iter()).find(|wanted| name(&wanted.node) == node_of(attachment));
        match (
            attachment.node.as_ref().zip(wanted),
            attachment.object.metadata.deletion_timestamp.is_some(),
        ) {
            (Some((node, wanted)), false) => {
                plan.actions.extend(report_attached(seen, attachment, node));
                report_timeout(seen, &attachment.object, wanted, now.wall, &mut plan);
            }
            (_, true) => {}
            _ => detach(seen, attachment, now.monotonic, &mut plan),
        }
        plans.push(plan);
    }
    plans
}

fn attach(seen: &Observed, source: &CSIPersistentVolumeSource) -> Vec<Plan> {
    let (volume, mut plans) = (seen.volume.as_deref(), Vec::new());
    let mut owners: Vec<&str> = seen.attachments.iter().map(node_of).collect();
    owners.extend(seen.former_nodes.iter().map(String::as_str));
    let mut is_free = !volume.is_some_and(is_exclusive) || owners.is_empty();
    for wanted in seen.wanted.iter().filter(|wanted| is_managed(&wanted.node)) {
        let node = name(&wanted.node);
        if owners.contains(&node) {
            continue;
        }
        if is_free {
            plans.push(Plan::of(vec![create(seen, source, node)]));
            is_free = !volume.is_some_and(is_exclusive);
            continue;
        }
        plans.push(refuse(volume, wanted, &seen.wanted, &owners));
    }
    plans
}

/// Whether this controller attaches volumes to the node.
pub(super) fn is_managed(node: &Node) -> bool {
    let annotations = node.metadata.annotations.as_ref();
    annotations.is_some_and(|all| all.contains_key(MANAGED))
}

/// Records a Multi-Attach event on each pod of `wanted`. `owners` are the nodes that have the volume.
pub fn refuse(volume: Option<&PersistentVolume>, wanted: &Wanted, all: &[Wanted], owners: &[&str]) -> Plan {
    let served = all.iter().filter(|other| owners.contains(&name(&other.node)));
    let users: Vec<_> = served.flat_map(|other| other.pods.clone()).collect();
    let mut plan = Plan::nothing();
    plan.report.notes = refusal::events(volume, &wanted.pods, &users);
    plan
}

/// Whether the volume can be attached to only one node at a time.
pub fn is_exclusive(volume: &PersistentVolume) -> bool {
    let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    let modes = modes.unwrap_or_default();
    !modes.is_empty()
        && !modes
            .iter()
            .any(|mode| mode == "ReadOnlyMany" || mode == "ReadWriteMany")
}

fn create(seen: &Observed, source: &CSIPersistentVolumeSource, node: &str) -> Action {
    let volume = seen
        .volume
        .as_ref()
        .and_then(|volume| volume.metadata.name.clone());
    let attachment = VolumeAttachment {
        metadata: ObjectMeta {
            name: Some(names::attachment(source, node)),
            ..ObjectMeta::default()
        },
        spec: VolumeAttachmentSpec {
            attacher: source.driver.clone(),
            node_name: node.to_owned(),
            source: VolumeAttachmentSource {
                persistent_volume_name: volume,
                ..VolumeAttachmentSource::default()
            },
        },
        status: Some(VolumeAttachmentStatus::default()),
    };
    Action::create(&attachment)
}

/// Adds the volume to the node's status once it is attached.
fn report_attached(seen: &Observed, attachment: &Attachment, node: &Node) -> Option<Action> {
    let is_attached = attachment
        .object
        .status
        .as_ref()
        .is_some_and(|status| status.attached);
    let volume = names::volume(seen.source()?);
    let mut attached = attached(node);
    if !is_attached || attached.contains(&volume) {
        return None;
    }
    attached.push(volume);
    Some(write(node, attached))
}

/// Records an event on each pod while the attacher reports neither success nor failure.
fn report_timeout(
    seen: &Observed,
    attachment: &VolumeAttachment,
    wanted: &Wanted,
    now: Timestamp,
    plan: &mut Plan,
) {
    let (Some(source), Some(created)) = (seen.source(), &attachment.metadata.creation_timestamp) else {
        return;
    };
    if (attachment.status.iter()).any(|status| status.attached || status.attach_error.is_some()) {
        return;
    }
    let age_s = (now.as_second() - created.0.as_second()).max(0);
    let next_s = ATTACH_TIMEOUT_S - age_s % ATTACH_TIMEOUT_S;
    plan.again_after(Duration::from_secs(next_s.unsigned_abs()));
    if age_s >= ATTACH_TIMEOUT_S {
        let why = format!(
            "timed out waiting for external-attacher of {} CSI driver to attach volume {}",
            source.driver, source.volume_handle
        );
        let notes = wanted
            .pods
            .iter()
            .map(|pod| attach_failure(attachment, pod, &why));
        plan.report.notes.extend(notes);
    }
}

fn attach_failure(attachment: &VolumeAttachment, pod: &CachedPod, why: &str) -> Note {
    let volume = attachment.spec.source.persistent_volume_name.as_deref();
    let text = format!(
        "AttachVolume.Attach failed for volume \"{}\" : {why}",
        volume.unwrap_or_default()
    );
    Note::warning(pod, "FailedAttachVolume", text)
}

/// Removes the CSI volumes whose attachment is gone from the node's status. Their volume objects may be gone too.
pub fn prune(node: &Node, attachment_exists: impl Fn(&str) -> bool) -> Plan {
    let mut attached = attached(node);
    let before = attached.len();
    attached
        .retain(|volume| names::attachment_of(volume, name(node)).is_none_or(|one| attachment_exists(&one)));
    Plan::of(Vec::from_iter(
        (attached.len() < before).then(|| write(node, attached)),
    ))
}

fn detach(seen: &Observed, attachment: &Attachment, now: Instant, plan: &mut Plan) {
    let delete = Action::delete(attachment.object.as_ref());
    let left = unmount_wait_left(attachment.idle_since, now);
    let Some(node) = &attachment.node else {
        // No kubelet reports the volume's use any more, but containers may still be running.
        return match left {
            _ if !seen.forces => {
                plan.report.waiting = Some("the deleted node may still use the volume".into())
            }
            Some(left) => plan.again_after(left),
            None => plan.actions.push(delete),
        };
    };
    // The PersistentVolume may be gone or replaced, but the attachment's name identifies the disk.
    let volume = seen.source().map(names::volume);
    let is_it = |listed: &String| {
        volume.as_ref() == Some(listed)
            || names::attachment_of(listed, node_of(attachment)) == attachment.object.metadata.name
    };
    if !may_detach(node, is_it, seen.forces, left, plan) {
        return;
    }
    let mut attached = attached(node);
    let before = attached.len();
    attached.retain(|listed| !is_it(listed));
    if attached.len() < before {
        plan.actions.push(write(node, attached));
    }
    plan.actions.push(delete);
}

/// The time until a force-detach from an unready node; `None` once it has passed.
pub fn unmount_wait_left(idle_since: Instant, now: Instant) -> Option<Duration> {
    Some(time_left(UNMOUNT_WAIT, idle_since, now)).filter(|left| !left.is_zero())
}

/// Whether an unneeded volume can be detached from the node now. If not, the plan waits. A forced detach
/// gets an event, by which the brake finds it.
pub fn may_detach(
    node: &Node,
    is_it: impl Fn(&String) -> bool,
    forces: bool,
    left: Option<Duration>,
    plan: &mut Plan,
) -> bool {
    let used = in_use(node).iter().find(|volume| is_it(volume));
    let Some(volume) = used.filter(|_| !is_out_of_service(node)) else {
        return true;
    };
    match left {
        _ if ready(node) == "True" || !forces => {
            plan.report.waiting = Some("the node still uses the volume".into())
        }
        Some(left) => plan.again_after(left),
        None => {
            let message =
                format!("Detaching volume {volume}, which the unready node has not unmounted in time");
            plan.note(Note::warning(node, brake::FORCED, message));
            return true;
        }
    }
    false
}

pub(super) fn in_use(node: &Node) -> &[String] {
    let status = node.status.as_ref();
    status
        .and_then(|status| status.volumes_in_use.as_deref())
        .unwrap_or_default()
}

fn is_out_of_service(node: &Node) -> bool {
    taints::of_node(node)
        .iter()
        .any(|taint| taint.key == OUT_OF_SERVICE)
}

pub fn attached(node: &Node) -> Vec<String> {
    let status = node.status.as_ref();
    let attached = status
        .and_then(|status| status.volumes_attached.as_ref())
        .into_iter()
        .flatten();
    attached.map(|volume| volume.name.clone()).collect()
}

/// Fails if the node has changed, because it may have started to use the volume.
pub fn write(node: &Node, attached: Vec<String>) -> Action {
    let attached: Vec<_> = attached
        .iter()
        .map(|name| json!({"name": name, "devicePath": ""}))
        .collect();
    let version = &node.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version}, "status": {"volumesAttached": attached}});
    Action::patch(Verb::MergePatch, node, patch).to_subresource("status")
}

pub(super) fn name(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn node_of(attachment: &Attachment) -> &str {
    &attachment.object.spec.node_name
}

/// The events that pods get when an attachment succeeds or fails.
pub fn attachment_events(attachment: &VolumeAttachment, pods: &[Arc<CachedPod>]) -> Vec<Note> {
    let volume = attachment
        .spec
        .source
        .persistent_volume_name
        .as_deref()
        .unwrap_or_default();
    let status = attachment.status.clone().unwrap_or_default();
    let failure = status.attach_error.and_then(|error| error.message);
    let note = |pod: &Arc<CachedPod>| match (status.attached, &failure) {
        (true, _) => {
            let text = format!("AttachVolume.Attach succeeded for volume \"{volume}\" ");
            Some(Note::normal(pod.as_ref(), "SuccessfulAttachVolume", text))
        }
        (false, Some(why)) => Some(attach_failure(attachment, pod, why)),
        (false, None) => None,
    };
    pods.iter().filter_map(note).collect()
}

#[cfg(test)]
pub(super) mod tests;
