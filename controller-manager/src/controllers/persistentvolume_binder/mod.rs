//! PersistentVolume binder: binds claims to volumes and releases volumes whose claim is gone.
//!
//! A binding takes four writes: the volume's `claimRef` and status, then the claim's `volumeName` and status. When claims
//! compete, the volume's resourceVersion decides the first. External provisioners create and delete volumes, and the
//! scheduler chooses for `WaitForFirstConsumer` claims. Recycling is not implemented.

mod available;
mod default_class;
#[cfg(test)]
mod tests;
mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use keelson_client::{Informer, Key};
use keelson_controller::{Action, Controller, Failure, Note, Plan, Queue};
use keelson_rules::quantity::Quantity;
use keelson_rules::volumes::{self as matching, BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE};
use parking_lot::Mutex;

use self::available::Available;
use self::volume::{phase, reconcile_volume};
use crate::context::Context;
use crate::pod_cache::CachedPod;
use crate::{claims, pods, triggers};

/// The source of events.
const SOURCE: &str = "persistentvolume-controller";
/// The number of workers.
const WORKERS: usize = 4;

/// The size of a volume's file system while an expansion is unfinished.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
const PROVISIONERS: [&str; 2] = [
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];

/// A pseudo-namespace for queue keys that name a storage class whose unbound claims are to be retried.
const CLASS: &str = "/class";
/// Volumes that become available within this time cause one retry.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Index of unbound claims by storage class.
const UNBOUND: &str = "unbound";
/// Index of claims by their `volumeName`.
const REQUESTED_VOLUME: &str = "requested-volume";
/// Volumes by the claim they name.
pub const BY_CLAIM: &str = "claim";

/// See [`BY_CLAIM`].
pub fn by_claim(volume: &PersistentVolume) -> Vec<String> {
    claim_of(volume).iter().map(ToString::to_string).collect()
}

type Annotations = Option<BTreeMap<String, String>>;

fn has(annotations: &Annotations, name: &str) -> bool {
    annotations.as_ref().is_some_and(|all| all.contains_key(name))
}

/// Sets an annotation; whether that changed anything.
fn annotate(annotations: &mut Annotations, name: &str, value: &str) -> bool {
    let all = annotations.get_or_insert_default();
    all.insert(name.to_owned(), value.to_owned()).as_deref() != Some(value)
}

/// The claim a volume names.
pub fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let reference = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(Key::new(
        reference.namespace.as_deref()?,
        reference.name.as_deref()?,
    ))
}

fn volume_of(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_deref()?;
    (!name.is_empty()).then_some(name)
}

/// Starts the controller. Its keys are those of claims, and of volumes, which have no namespace.
pub fn start(context: &Context) {
    let volumes = context.informer::<PersistentVolume>();
    let claims = context.informer::<PersistentVolumeClaim>();
    let classes = context.informer::<StorageClass>();
    volumes.add_index(BY_CLAIM, by_claim);
    claims.add_index(UNBOUND, |claim| {
        match has(&claim.metadata.annotations, BIND_COMPLETED) {
            true => Vec::new(),
            false => vec![matching::claim_class(claim).to_owned()],
        }
    });
    let queue = Queue::default();
    let available: Arc<Mutex<Available>> = Arc::default();
    let index = available.clone();
    volumes.on(move |event| index.lock().apply(event));
    add_triggers(&queue, &volumes, &claims, &classes);
    let pods = context.cached_pods();
    pods.add_index(claims::INDEX, claims::index);
    triggers::on_change(&pods, &queue, |event| match event.object().as_ref() {
        pod if pods::node_name(pod).is_empty() => claims::of_pod(pod),
        _ => Vec::new(),
    });
    let binder = Binder {
        pods,
        available,
        queue: queue.clone(),
        volumes,
        claims,
        classes,
    };
    context.run(Arc::new(binder), queue, SOURCE, WORKERS);
}

fn add_triggers(
    queue: &Queue<Key>,
    volumes: &Informer<PersistentVolume>,
    claims: &Informer<PersistentVolumeClaim>,
    classes: &Informer<StorageClass>,
) {
    triggers::on_self(volumes, queue);
    let own = queue.clone();
    triggers::on_event(volumes, move |event| match claim_of(event.object()) {
        Some(claim) => own.add(claim),
        None => own.add_after(
            Key::new(CLASS, matching::volume_class(event.object())),
            RETRY_DELAY,
        ),
    });
    claims.add_index(REQUESTED_VOLUME, |claim| {
        volume_of(claim).map(str::to_owned).into_iter().collect()
    });
    let requesting = claims.clone();
    triggers::on_change(volumes, queue, move |event| {
        triggers::keys(&requesting.by_index(REQUESTED_VOLUME, &Key::of(event.object().as_ref()).name))
    });
    triggers::on_self(claims, queue);
    let (own, all) = (queue.clone(), volumes.clone());
    claims.on(move |event| {
        let claim = event.object().as_ref();
        if let Some(name) = volume_of(claim) {
            own.add(Key::new("", name));
        }
        for volume in all.by_index(BY_CLAIM, &Key::of(claim).to_string()) {
            own.add(Key::of(volume.as_ref()));
        }
    });
    triggers::on_change(classes, queue, |event| {
        let class = event.object();
        let classless = default_class::is_marked(class).then_some("");
        Vec::from_iter(
            class
                .metadata
                .name
                .as_deref()
                .into_iter()
                .chain(classless)
                .map(|name| Key::new(CLASS, name)),
        )
    });
}

struct Binder {
    pods: Informer<CachedPod>,
    available: Arc<Mutex<Available>>,
    queue: Queue<Key>,
    volumes: Informer<PersistentVolume>,
    claims: Informer<PersistentVolumeClaim>,
    classes: Informer<StorageClass>,
}

impl Controller for Binder {
    fn name(&self) -> &'static str {
        "persistentvolume-binder-controller"
    }

    fn plan(&self, key: &Key, _: Timestamp, _: Option<&Failure>) -> Plan {
        if key.namespace == CLASS {
            let unbound = triggers::keys(&self.claims.by_index(UNBOUND, &key.name));
            unbound.into_iter().for_each(|claim| self.queue.add(claim));
            return Plan::nothing();
        }
        if key.namespace.is_empty() {
            return self.volumes.get_key(key).map_or_else(Plan::nothing, |volume| {
                let claim = claim_of(&volume).and_then(|key| self.claims.get_key(&key));
                reconcile_volume(&volume, claim.as_deref())
            });
        }
        let Some(claim) = self.claims.get_key(key) else {
            return Plan::nothing();
        };
        let volumes = match volume_of(&claim) {
            Some(name) => self.volumes.get("", name).into_iter().collect(),
            None => {
                let mut candidates = self.volumes.by_index(BY_CLAIM, &key.to_string());
                candidates.extend(self.available.lock().best_for(&claim));
                candidates
            }
        };
        let class = self.classes.get("", matching::claim_class(&claim));
        let consumers = self.pods.by_index(claims::INDEX, &key.to_string());
        let classes = match (volume_of(&claim), matching::stated_class(&claim)) {
            (None, None) => self.classes.list(),
            _ => Vec::new(),
        };
        reconcile_claim(
            &claim,
            &volumes,
            class.as_deref(),
            default_class::among(&classes),
            &consumers,
        )
    }
}

/// Decides on a claim. `volumes` are the candidates, or the one it names, if there is one.
fn reconcile_claim(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    class: Option<&StorageClass>,
    default: Option<&str>,
    consumers: &[Arc<CachedPod>],
) -> Plan {
    let completed = has(&claim.metadata.annotations, BIND_COMPLETED);
    match (completed, volume_of(claim)) {
        (true, None) => lost(
            claim,
            "ClaimLost",
            "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        (true, Some(_)) => match volumes.first() {
            None => lost(
                claim,
                "ClaimLost",
                "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
            ),
            Some(volume) if is_unreserved(volume) || is_held_by(volume, claim) => bind(volume, claim),
            Some(_) => lost(
                claim,
                "ClaimMisbound",
                "Two claims are bound to the same volume, this one is bound incorrectly",
            ),
        },
        (false, Some(name)) => bind_requested(claim, name, volumes.first()),
        (false, None) => {
            let waits = class.is_some_and(waits_for_consumer);
            match matching::best(claim, volumes, waits) {
                Some(volume) => bind(volume, claim),
                None => default
                    .and_then(|name| default_class::assign(claim, name))
                    .unwrap_or_else(|| unmatched(claim, class, consumers)),
            }
        }
    }
}

fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Binds a claim to the volume in its `volumeName`.
fn bind_requested(claim: &PersistentVolumeClaim, name: &str, volume: Option<&Arc<PersistentVolume>>) -> Plan {
    let Some(volume) = volume else {
        return pending(claim, None);
    };
    if matching::names(volume, claim) {
        return bind(volume, claim);
    }
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let mismatch = match volume.metadata.deletion_timestamp {
        Some(_) => Some(format!("the volume is marked for deletion \"{name}\"")),
        None => matching::mismatch(volume, claim).map(str::to_owned),
    };
    let why = match (reference, mismatch) {
        (None, None) => return bind(volume, claim),
        (None, Some(why)) => Note::warning(
            claim,
            "VolumeMismatch",
            format!("Cannot bind to requested volume \"{name}\": {why}"),
        ),
        (Some(_), _) => Note::warning(
            claim,
            "FailedBinding",
            format!("volume \"{name}\" already bound to a different claim."),
        ),
    };
    pending(claim, Some(why))
}

/// Handles a claim that no volume matches.
fn unmatched(
    claim: &PersistentVolumeClaim,
    class: Option<&StorageClass>,
    consumers: &[Arc<CachedPod>],
) -> Plan {
    let name = matching::claim_class(claim);
    let why = match class {
        Some(class) if waits_for_consumer(class) && !has(&claim.metadata.annotations, SELECTED_NODE) => {
            waiting_for_consumer(claim, consumers)
        }
        Some(class) if class.provisioner.starts_with("kubernetes.io/") => {
            let message = format!("no volume plugin matched name: {}", class.provisioner);
            Note::warning(claim, "ProvisioningFailed", message)
        }
        Some(class) => return request_external_provisioning(claim, &class.provisioner),
        None if name.is_empty() => Note::normal(
            claim,
            "FailedBinding",
            "no persistent volumes available for this claim and no storage class is set",
        ),
        None => Note::warning(
            claim,
            "ProvisioningFailed",
            format!("storageclass.storage.k8s.io \"{name}\" not found"),
        ),
    };
    pending(claim, Some(why))
}

fn waiting_for_consumer(claim: &PersistentVolumeClaim, consumers: &[Arc<CachedPod>]) -> Note {
    let unscheduled = consumers
        .iter()
        .filter(|pod| pods::node_name(pod).is_empty() && !pods::is_finished(pod));
    let mut names: Vec<&str> = unscheduled
        .filter_map(|pod| pod.identity.name.as_deref())
        .collect();
    names.sort_unstable();
    if names.is_empty() {
        return Note::normal(
            claim,
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding",
        );
    }
    let noun = if names.len() == 1 { "pod" } else { "pods" };
    Note::normal(
        claim,
        "WaitForPodScheduled",
        format!("waiting for {noun} {} to be scheduled", names.join(",")),
    )
}

/// Annotates a claim for its external provisioner.
fn request_external_provisioning(claim: &PersistentVolumeClaim, provisioner: &str) -> Plan {
    let mut updated = claim.clone();
    let annotations = &mut updated.metadata.annotations;
    let changed = PROVISIONERS.map(|name| annotate(annotations, name, provisioner));
    if changed.contains(&true) {
        return Plan::of(vec![Action::update(&updated)]);
    }
    let text = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually \
         by the system administrator. If volume creation is delayed, please verify that the provisioner is \
         running and correctly registered."
    );
    pending(claim, Some(Note::normal(claim, "ExternalProvisioning", text)))
}

fn is_unreserved(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_none_or(|spec| spec.claim_ref.is_none())
}

/// Whether the volume's `claimRef` has this claim's name and UID.
fn is_held_by(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    matching::names(volume, claim) && reference.is_some_and(|reference| reference.uid == claim.metadata.uid)
}

/// Whether volume and claim name each other, and pods may rely on it.
pub fn are_bound(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    phase == Some("Bound") && is_held_by(volume, claim) && volume_of(claim) == volume.metadata.name.as_deref()
}

/// The next write of a binding, if it is not complete.
fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    if !is_held_by(volume, claim) {
        let mut updated = volume.clone();
        if !matching::names(volume, claim) {
            annotate(&mut updated.metadata.annotations, BOUND_BY_CONTROLLER, "yes");
        }
        updated.spec.get_or_insert_default().claim_ref = Some(keelson_client::events::reference(claim));
        return Plan::of(vec![Action::update(&updated)]);
    }
    // Only the phase Bound keeps a volume from being deleted, so no pod may use the claim before that.
    let protection = phase(volume, "Bound", None);
    if protection.status.is_some() {
        return protection;
    }
    let mut updated = claim.clone();
    let mut changed = annotate(&mut updated.metadata.annotations, BIND_COMPLETED, "yes");
    if volume_of(claim) != volume.metadata.name.as_deref() {
        changed |= annotate(&mut updated.metadata.annotations, BOUND_BY_CONTROLLER, "yes");
        updated.spec.get_or_insert_default().volume_name = volume.metadata.name.clone();
    }
    if changed {
        return Plan::of(vec![Action::update(&updated)]);
    }
    let spec = volume.spec.as_ref();
    let before = claim.status.as_ref().and_then(|status| status.phase.as_deref());
    status(claim, "Bound", |status| {
        status.access_modes = spec.and_then(|spec| spec.access_modes.clone());
        // A later expansion is reported by the resizer, once the file system has grown.
        if before != Some("Bound") {
            status.capacity = usable_capacity(volume);
        }
        if !matches!(before, Some("Bound" | "Lost")) {
            status.current_volume_attributes_class_name =
                spec.and_then(|spec| spec.volume_attributes_class_name.clone());
        }
    })
}

/// A kubelet expands the file system only if the claim's status is smaller than the volume.
fn usable_capacity(volume: &PersistentVolume) -> Option<BTreeMap<String, ApiQuantity>> {
    let annotation = volume
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(PRE_RESIZE_CAPACITY));
    match annotation.and_then(|text| Quantity::parse(text).ok()) {
        Some(size) => Some([("storage".to_owned(), ApiQuantity(size.to_string()))].into()),
        None => volume.spec.as_ref()?.capacity.clone(),
    }
}

/// Updates the claim's status if it differs.
fn status(
    claim: &PersistentVolumeClaim,
    phase: &str,
    change: impl FnOnce(&mut PersistentVolumeClaimStatus),
) -> Plan {
    let mut updated = claim.clone();
    let status = updated.status.get_or_insert_default();
    status.phase = Some(phase.to_owned());
    change(status);
    match updated.status == claim.status {
        true => Plan::nothing(),
        false => Plan {
            status: Some(Action::update_status(&updated)),
            ..Plan::default()
        },
    }
}

fn unbound_status(claim: &PersistentVolumeClaim, phase: &str) -> Plan {
    status(claim, phase, |status| {
        status.access_modes = None;
        status.capacity = None;
        status.current_volume_attributes_class_name = None;
    })
}

fn pending(claim: &PersistentVolumeClaim, why: Option<Note>) -> Plan {
    let mut plan = unbound_status(claim, "Pending");
    plan.report.notes.extend(why);
    plan
}

/// The event is recorded once, with the change of phase.
fn lost(claim: &PersistentVolumeClaim, reason: &'static str, message: &str) -> Plan {
    let mut plan = unbound_status(claim, "Lost");
    let note = Note::warning(claim, reason, message);
    plan.status = plan.status.map(|action| action.on_success(note));
    plan
}
