//! Attach-detach controller: creates and deletes VolumeAttachments for the CSI volumes of scheduled pods.
//!
//! Kubelets report `volumesInUse` and mount only what `volumesAttached` lists. Node status is patched at the
//! resourceVersion that the decision used, so a detach cannot race with a mount. The only in-tree type is iSCSI.

mod aliases;
mod brake;
mod decide;
mod iscsi;
mod names;
mod refusal;
mod users;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use keelson_client::{Event, Informer, Key};
use keelson_controller::{Failure, Plan, Planner, Queue};
use keelson_rules::taints;
use parking_lot::Mutex;

use self::brake::Brake;
use self::decide::{Attachment, Observed, Wanted};
use self::users::UsedClaim;
use super::{node_lifecycle, persistentvolume_binder as binder};
use crate::clock::Now;
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{claims, pods, triggers};

/// The source of events.
const SOURCE: &str = "attachdetach-controller";
/// The number of workers.
const WORKERS: usize = 8;

/// Indexes of attachments by volume and by node.
const BY_VOLUME: &str = "volume";
const BY_NODE: &str = "node";
/// A pseudo-namespace for queue keys that name a changed attachment instead of a volume.
const ATTACHMENT_CHANGED: &str = "volumeattachments";
/// A pseudo-namespace for nodes whose status may list a volume that is not attached.
const NODE: &str = "nodes";

/// Starts the controller. Its keys are persistent volumes, their disks, and attachments with news.
pub fn start(context: &Context) {
    let queue: Queue<Key> = Queue::default();
    let attacher = Attacher {
        queue: queue.clone(),
        volumes: context.informer(),
        claims: context.informer(),
        pods: context.cached_pods(),
        nodes: context.nodes(),
        attachments: context.informer(),
        drivers: context.informer(),
        forces: !context.config.disable_force_detach_on_timeout,
        brake: Mutex::default(),
        idle: Mutex::default(),
        holders: Mutex::default(),
    };
    attacher.volumes.add_index(binder::BY_CLAIM, binder::by_claim);
    attacher.volumes.add_index(aliases::INDEX, aliases::of_volume);
    attacher.nodes.add_index(aliases::INDEX, aliases::of_node);
    attacher.pods.add_index(claims::INDEX, claims::index);
    attacher.pods.add_index(node_lifecycle::BY_NODE, pods::by_node);
    let volume =
        |attachment: &VolumeAttachment| volume_of(attachment).map(str::to_owned).into_iter().collect();
    attacher.attachments.add_index(BY_VOLUME, volume);
    let node = |attachment: &VolumeAttachment| vec![attachment.spec.node_name.clone()];
    attacher.attachments.add_index(BY_NODE, node);
    attacher.wake(&queue);
    attacher.wake_recreated(&queue);
    attacher.wake_iscsi(&queue);
    attacher.add_slow_pass(&queue);
    context.run_planner(attacher, queue, SOURCE, WORKERS);
}

fn queue_iscsi(queue: &Queue<Key>, names: Vec<String>) {
    names
        .iter()
        .for_each(|name| queue.add(Key::new(iscsi::INDEX, name)));
}

fn queue_disk(queue: &Queue<Key>, volume: &PersistentVolume) {
    for disk in aliases::of_volume(volume) {
        queue.add(Key::new(aliases::INDEX, &disk));
    }
}

fn volume_of(attachment: &VolumeAttachment) -> Option<&str> {
    attachment.spec.source.persistent_volume_name.as_deref()
}

struct Attacher {
    queue: Queue<Key>,
    volumes: Informer<PersistentVolume>,
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<CachedPod>,
    nodes: Informer<Node>,
    attachments: Informer<VolumeAttachment>,
    drivers: Informer<CSIDriver>,
    forces: bool,
    brake: Mutex<Brake>,
    /// Since when no pod has needed each attachment, by name.
    idle: Mutex<HashMap<String, Instant>>,
    /// The nodes that had each iSCSI volume when it was last planned.
    holders: Mutex<HashMap<String, Vec<iscsi::Holder>>>,
}

impl Attacher {
    fn wake(&self, queue: &Queue<Key>) {
        triggers::on_change(&self.volumes, queue, |event| [Key::of(event.object().as_ref())]);
        let own = queue.clone();
        triggers::on_event(&self.volumes, move |event| {
            if let Event::Deleted(volume) = event {
                queue_disk(&own, volume);
            }
        });
        let (own, volumes) = (queue.clone(), self.volumes.clone());
        let of_claim = move |claim: &Key| {
            for volume in volumes.by_index(binder::BY_CLAIM, &claim.to_string()) {
                own.add(Key::of(volume.as_ref()));
                queue_iscsi(&own, iscsi::of_volume(&volume));
            }
        };
        let (own, of_node, all) = (queue.clone(), of_claim.clone(), self.pods.clone());
        triggers::on_event(&self.nodes, move |event| {
            let node = event.object();
            let was_managed = matches!(event, Event::Modified { old, .. } if decide::is_managed(old));
            if !was_managed && decide::is_managed(node) {
                let name = node.metadata.name.as_deref().unwrap_or_default();
                for pod in all.by_index(node_lifecycle::BY_NODE, name) {
                    claims::of_pod(&pod).iter().for_each(&of_node);
                    queue_iscsi(&own, iscsi::of_pod(&pod));
                }
            }
        });
        let of_pod = of_claim.clone();
        triggers::on_event(&self.pods, move |event| {
            claims::of_pod(event.object()).iter().for_each(&of_pod)
        });
        (self.claims).on(move |event| of_claim(&Key::of(event.object().as_ref())));
        let own = queue.clone();
        triggers::on_event(&self.attachments, move |event| {
            let attachment = event.object();
            if let Some(volume) = volume_of(attachment) {
                own.add(Key::new("", volume));
            }
            if matches!(event, Event::Deleted(_)) {
                own.add(Key::new(NODE, &attachment.spec.node_name));
            }
            if matches!(event, Event::Modified { old, new } if attachment_result_changed(old, new)) {
                own.add(Key::new(
                    ATTACHMENT_CHANGED,
                    attachment.metadata.name.as_deref().unwrap_or_default(),
                ));
            }
        });
        let (own, attachments) = (queue.clone(), self.attachments.clone());
        triggers::on_event(&self.nodes, move |event| {
            if matches!(event, Event::Modified { old, new } if relevant_fields(old) == relevant_fields(new)) {
                return;
            }
            let node = event.object().metadata.name.as_deref().unwrap_or_default();
            own.add(Key::new(NODE, node));
            for attachment in attachments.by_index(BY_NODE, node) {
                own.add(Key::new("", volume_of(&attachment).unwrap_or_default()));
            }
        });
        let (own, volumes) = (queue.clone(), self.volumes.clone());
        self.drivers.on(move |event| {
            let name = event.object().metadata.name.as_deref();
            let volumes = volumes.list();
            let of_driver = volumes.iter().filter(|volume| name == driver_of(volume));
            of_driver.for_each(|volume| own.add(Key::of(volume.as_ref())));
        });
    }

    /// A volume may be waiting for the attachment of an earlier PersistentVolume of its disk.
    fn wake_recreated(&self, queue: &Queue<Key>) {
        let (own, volumes) = (queue.clone(), self.volumes.clone());
        triggers::on_event(&self.attachments, move |event| {
            let Event::Deleted(attachment) = event else { return };
            let named = volume_of(attachment).and_then(|name| volumes.get("", name));
            if named.is_some_and(|volume| names::is_of_disk(attachment, &volume)) {
                return;
            }
            for volume in volumes.list() {
                if names::is_of_disk(attachment, &volume) {
                    queue_disk(&own, &volume);
                }
            }
        });
    }

    fn wake_iscsi(&self, queue: &Queue<Key>) {
        self.volumes.add_index(iscsi::INDEX, iscsi::of_volume);
        self.pods.add_index(iscsi::INDEX, iscsi::of_pod);
        self.nodes.add_index(iscsi::INDEX, iscsi::of_node);
        let own = queue.clone();
        triggers::on_event(&self.volumes, move |event| {
            queue_iscsi(&own, iscsi::of_volume(event.object()))
        });
        let own = queue.clone();
        triggers::on_event(&self.pods, move |event| {
            queue_iscsi(&own, iscsi::of_pod(event.object()))
        });
        let own = queue.clone();
        triggers::on_event(&self.nodes, move |event| {
            match event {
                Event::Modified { old, new } if relevant_fields(old) == relevant_fields(new) => return,
                Event::Modified { old, .. } => queue_iscsi(&own, iscsi::of_node(old)),
                _ => {}
            }
            queue_iscsi(&own, iscsi::of_node(event.object()));
            // A kubelet asks for a volume by reporting it in use.
            let mut asked = event
                .object()
                .status
                .as_ref()
                .and_then(|status| status.volumes_in_use.clone())
                .unwrap_or_default();
            asked.retain(|name| name.starts_with(keelson_rules::iscsi::PREFIX));
            queue_iscsi(&own, asked);
        });
    }

    /// Offers disks directly, because a volume's key would only queue its disk as if it had changed.
    fn add_slow_pass(&self, queue: &Queue<Key>) {
        let (volumes, drivers) = (self.volumes.clone(), self.drivers.clone());
        let (attachments, nodes) = (self.attachments.clone(), self.nodes.clone());
        queue.add_source(move || {
            let mut keys = BTreeSet::new();
            for volume in volumes.list() {
                let disks = aliases::of_volume(&volume)
                    .into_iter()
                    .filter(|_| attaches(&drivers, &volume));
                keys.extend(disks.map(|disk| Key::new(aliases::INDEX, &disk)));
                keys.extend(
                    iscsi::of_volume(&volume)
                        .iter()
                        .map(|name| Key::new(iscsi::INDEX, name)),
                );
            }
            for attachment in attachments.list() {
                let is_left = |name: &&str| volumes.get("", name).is_none_or(|it| !attaches(&drivers, &it));
                keys.extend(
                    volume_of(&attachment)
                        .filter(is_left)
                        .map(|name| Key::new("", name)),
                );
            }
            for node in nodes.list() {
                keys.insert(Key::new(NODE, decide::name(&node)));
                keys.extend(
                    iscsi::of_node(&node)
                        .iter()
                        .map(|name| Key::new(iscsi::INDEX, name)),
                );
            }
            Vec::from_iter(keys)
        });
    }

    fn plan_iscsi(&self, name: &str, now: Instant) -> Vec<Plan> {
        let volumes = self.volumes.by_index(iscsi::INDEX, name);
        let mut pods = self.pods.by_index(iscsi::INDEX, name);
        pods.extend(
            volumes
                .iter()
                .flat_map(|volume| self.wanted(volume))
                .flat_map(|wanted| wanted.pods),
        );
        let seen = iscsi::Observed {
            name: name.into(),
            volumes,
            wanted: self.by_node(pods),
            attached: self.nodes.by_index(iscsi::INDEX, name),
            forces: self.forces,
        };
        let mut holders = self.holders.lock().remove(name).unwrap_or_default();
        for holder in &mut holders {
            let current = self.nodes.get_key(&Key::of(holder.node.as_ref()));
            holder.is_deleted = current.is_none_or(|node| node.metadata.uid != holder.node.metadata.uid);
        }
        self.stop_timers(&seen, &mut holders);
        let mut holders = iscsi::next_holders(&seen, &holders, now);
        let plans = iscsi::reconcile(&seen, &holders, now);
        // The plan has counted from now. So will the next one.
        self.stop_timers(&seen, &mut holders);
        if !holders.is_empty() {
            self.holders.lock().insert(name.into(), holders);
        }
        plans
    }

    /// A volume that needs attachment is planned with its disk. Any other only loses its attachments.
    fn plan_volume(&self, name: &str, now: Now) -> Vec<Plan> {
        let volume = self.volumes.get("", name);
        if let Some(volume) = volume.as_deref().filter(|volume| attaches(&self.drivers, volume)) {
            queue_disk(&self.queue, volume);
            return Vec::new();
        }
        let attachments = self.attachments.by_index(BY_VOLUME, name);
        decide::reconcile(&self.observe(volume, Vec::new(), attachments, now.monotonic), now)
    }

    fn plan_disk(&self, disk: &str, now: Now) -> Vec<Plan> {
        let (mut all, mut attachments) = (Vec::new(), Vec::new());
        for volume in self.volumes.by_index(aliases::INDEX, disk) {
            if attaches(&self.drivers, &volume) {
                let name = volume.metadata.name.as_deref().unwrap_or_default();
                attachments.extend(self.attachments.by_index(BY_VOLUME, name));
                let wanted = self.wanted(&volume);
                all.push((volume, wanted));
            }
        }
        let (volume, wanted) = aliases::merge(all);
        let mut seen = self.observe(volume, wanted, attachments, now.monotonic);
        seen.former_nodes = self.former_nodes(disk, &seen);
        decide::reconcile(&seen, now)
    }

    /// See [`Observed::former_nodes`].
    fn former_nodes(&self, disk: &str, seen: &Observed) -> Vec<String> {
        let mut nodes = self.nodes.by_index(aliases::INDEX, disk);
        nodes.extend(seen.wanted.iter().map(|wanted| wanted.node.clone()));
        let mut former: Vec<String> = nodes
            .iter()
            .filter_map(|node| node.metadata.name.clone())
            .collect();
        // A node stops listing a disk before it is detached, and may be deleted. This reads all attachments.
        if aliases::lacks_attachment(seen) {
            let all = self.attachments.list();
            let orphans = all
                .iter()
                .filter(|one| volume_of(one).is_some_and(|name| self.volumes.get("", name).is_none()));
            former.extend(orphans.map(|one| one.spec.node_name.clone()));
        }
        former.retain(|node| {
            seen.attachments
                .iter()
                .all(|one| one.object.spec.node_name != *node)
                && names::attachment_of(disk, node)
                    .is_some_and(|name| self.attachments.get("", &name).is_some())
        });
        former
    }

    fn observe(
        &self,
        volume: Option<Arc<PersistentVolume>>,
        wanted: Vec<Wanted>,
        mut attachments: Vec<Arc<VolumeAttachment>>,
        now: Instant,
    ) -> Observed {
        let is_wanted = |attachment: &VolumeAttachment| {
            let nodes = wanted.iter().map(|wanted| &wanted.node.metadata.name);
            nodes.flatten().any(|node| *node == attachment.spec.node_name)
        };
        let mut idle = self.idle.lock();
        attachments.retain(|attachment| {
            names::is_generated(attachment.metadata.name.as_deref().unwrap_or_default())
        });
        let attachments = attachments.into_iter().map(|object| {
            let key = object.metadata.name.clone().unwrap_or_default();
            let idle_since = if is_wanted(&object) || self.has_user(&object) {
                idle.remove(&key);
                now
            } else {
                *idle.entry(key).or_insert(now)
            };
            Attachment {
                node: self.nodes.get("", &object.spec.node_name),
                object,
                idle_since,
            }
        });
        let attachments = attachments.collect();
        // Forgets deleted attachments.
        idle.retain(|name, _| self.attachments.get("", name).is_some());
        Observed {
            volume,
            wanted,
            attachments,
            former_nodes: Vec::new(),
            forces: self.forces,
        }
    }

    /// Whether a pod on the attachment's node may still write to it.
    fn has_user(&self, attachment: &VolumeAttachment) -> bool {
        let named = volume_of(attachment).and_then(|name| self.volumes.get("", name));
        let claims = self.used_claims(&attachment.spec.node_name);
        claims
            .iter()
            .any(|claim| claim.has_attachment(attachment, named.as_deref()))
    }

    fn used_claims(&self, node: &str) -> Vec<UsedClaim> {
        let on_node = self.pods.by_index(node_lifecycle::BY_NODE, node);
        let running = on_node.iter().filter(|pod| !pods::is_over(pod));
        let resolve = |key: Key| {
            let claim = self.claims.get_key(&key);
            let volume_name = claim.and_then(|claim| claim.spec.as_ref()?.volume_name.clone());
            UsedClaim {
                volume: volume_name.as_deref().and_then(|name| self.volumes.get("", name)),
                volume_name,
                key,
            }
        };
        running.flat_map(|pod| claims::of_pod(pod)).map(resolve).collect()
    }

    /// Stops the force-detach timers of the nodes that may still write to an iSCSI volume.
    fn stop_timers(&self, seen: &iscsi::Observed, holders: &mut [iscsi::Holder]) {
        for holder in holders {
            let node = holder.node.metadata.name.as_deref().unwrap_or_default();
            let has_user = |claim: &UsedClaim| claim.has_disk(&seen.volumes);
            // A node that registers again reports its volumes itself, so its former entry must expire.
            if holder.is_deleted && self.nodes.get("", node).is_some() {
                continue;
            }
            let is_unfenced =
                !self.forces && holder.is_deleted && decide::in_use(&holder.node).contains(&seen.name);
            if holder.idle_since.is_some() && (is_unfenced || self.used_claims(node).iter().any(has_user)) {
                holder.idle_since = None;
            }
        }
    }

    /// The nodes with pods that use the volume by its claim.
    fn wanted(&self, volume: &PersistentVolume) -> Vec<Wanted> {
        let claim = binder::claim_of(volume).and_then(|key| self.claims.get_key(&key));
        let Some(claim) = claim.filter(|claim| binder::are_bound(volume, claim)) else {
            return Vec::new();
        };
        let mut users = self
            .pods
            .by_index(claims::INDEX, &Key::of(claim.as_ref()).to_string());
        users.retain(|pod| claims::is_used_by(&claim, pod));
        self.by_node(users)
    }

    fn by_node(&self, pods: Vec<Arc<CachedPod>>) -> Vec<Wanted> {
        let mut by_node: BTreeMap<String, Vec<Arc<CachedPod>>> = BTreeMap::new();
        for pod in pods.into_iter().filter(|pod| !pods::is_over(pod)) {
            by_node
                .entry(pods::node_name(&pod).to_owned())
                .or_default()
                .push(pod);
        }
        let wanted = by_node.into_iter().filter_map(|(node, pods)| {
            let node = self.nodes.get("", &node)?;
            Some(Wanted { node, pods })
        });
        wanted.collect()
    }

    fn record_on_pods(&self, name: &str) -> Plan {
        let mut plan = Plan::nothing();
        if let Some(attachment) = self.attachments.get("", name) {
            let volume = volume_of(&attachment).and_then(|volume| self.volumes.get("", volume));
            let wanted = volume.map(|volume| self.wanted(&volume)).unwrap_or_default();
            let here =
                |wanted: &&Wanted| wanted.node.metadata.name.as_ref() == Some(&attachment.spec.node_name);
            if let Some(wanted) = wanted.iter().find(here) {
                plan.report.notes = decide::attachment_events(&attachment, &wanted.pods);
            }
        }
        plan
    }
}

impl Planner for Attacher {
    fn name(&self) -> &'static str {
        "persistentvolume-attach-detach-controller"
    }

    fn plans(&self, key: &Key, now: Now, _: &[Failure]) -> Vec<Plan> {
        let mut plans = match key.namespace.as_str() {
            iscsi::INDEX => self.plan_iscsi(&key.name, now.monotonic),
            ATTACHMENT_CHANGED => vec![self.record_on_pods(&key.name)],
            NODE => Vec::from_iter(
                self.nodes
                    .get("", &key.name)
                    .map(|node| decide::prune(&node, |name| self.attachments.get("", name).is_some())),
            ),
            aliases::INDEX => self.plan_disk(&key.name, now),
            _ => self.plan_volume(&key.name, now),
        };
        for plan in &mut plans {
            self.brake.lock().apply(plan, || self.nodes.list(), now.monotonic);
        }
        plans
    }
}

/// Whether the volume's driver requires attachment, which is the default.
fn attaches(drivers: &Informer<CSIDriver>, volume: &PersistentVolume) -> bool {
    let driver = driver_of(volume).map(|driver| drivers.get("", driver));
    driver.is_some_and(|driver| driver.is_none_or(|driver| driver.spec.attach_required != Some(false)))
}

fn driver_of(volume: &PersistentVolume) -> Option<&str> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some(&source.driver)
}

/// Whether an attachment succeeded or failed just now.
fn attachment_result_changed(old: &VolumeAttachment, new: &VolumeAttachment) -> bool {
    let (old, new) = (
        old.status.clone().unwrap_or_default(),
        new.status.clone().unwrap_or_default(),
    );
    new.attached != old.attached || new.attach_error != old.attach_error
}

/// The fields of a node that affect decisions.
fn relevant_fields(node: &Node) -> impl PartialEq + '_ {
    let status = node.status.as_ref();
    (
        status.and_then(|status| status.volumes_in_use.as_ref()),
        status.and_then(|status| status.volumes_attached.as_ref()),
        node_lifecycle::ready(node),
        taints::of_node(node),
    )
}
