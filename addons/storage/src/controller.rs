//! Watches claims, volumes and the agents' confirmations. A key with a namespace is a claim; one without is a volume.

use std::path::PathBuf;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::{Event as Change, Informer, Informers, Key, Object, informer};
use keelson_controller::{Controller, Failure, Plan, Queue};
use keelson_rules::volumes::{SELECTED_NODE, claim_class};
use kube::runtime::watcher;
use kube::{Api, ResourceExt};

use crate::lost_nodes::{self, Absences};
use crate::volume::{self, Task};
use crate::{expand, provision, reclaim};

const BY_VOLUME: &str = "volume-uid";

pub struct Provisioner {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
    events: Informer<Event>,
    absences: Absences,
    data_dir: PathBuf,
}

impl Provisioner {
    pub fn new(informers: &Informers, queue: &Queue<Key>, data_dir: PathBuf) -> Self {
        let about_volumes = watcher::Config::default().fields("involvedObject.kind=PersistentVolume");
        let this = Self {
            claims: informers.get(),
            volumes: informers.get(),
            classes: informers.get(),
            nodes: informers.get_trimmed(|node: &mut Node| node.status = None),
            events: informer(
                Api::namespaced(informers.client().clone(), "default"),
                about_volumes,
            ),
            absences: Absences::default(),
            data_dir,
        };
        this.events.add_index(BY_VOLUME, |event| {
            Vec::from_iter(event.involved_object.uid.clone())
        });
        enqueue(&this.claims, queue, Key::of);
        enqueue(&this.volumes, queue, Key::of);
        enqueue(&this.volumes, queue, claim_key);
        enqueue(&this.events, queue, |event| {
            Key::new("", event.involved_object.name.as_deref().unwrap_or_default())
        });
        this.resync_on(&this.classes, queue);
        this.resync_on(&this.nodes, queue);
        offer_to_slow_pass(&this.claims, queue);
        offer_to_slow_pass(&this.volumes, queue);
        this
    }

    /// Has to run beside the controller, once the caches are synced.
    pub fn confirm_lost_nodes(&self, api: Api<Node>, queue: Queue<Key>) -> impl Future<Output = ()> + use<> {
        lost_nodes::confirm(
            api,
            self.nodes.clone(),
            self.volumes.clone(),
            self.absences.clone(),
            queue,
        )
    }

    /// Queues the unfinished claims and volumes when an object is added, deleted or relabelled.
    fn resync_on<K: Object>(&self, informer: &Informer<K>, queue: &Queue<Key>) {
        let (claims, volumes, queue) = (self.claims.clone(), self.volumes.clone(), queue.clone());
        informer.on(move |change| {
            if matches!(change, Change::Modified { old, new } if old.labels() == new.labels()) {
                return;
            }
            for claim in claims.list().iter().filter(|claim| provision::is_waiting(claim)) {
                queue.add(Key::of(&**claim));
            }
            for volume in volumes
                .list()
                .iter()
                .filter(|volume| Task::of(volume) == Some(Task::Delete))
            {
                queue.add(Key::of(&**volume));
            }
        });
    }

    fn plan_claim(&self, key: &Key) -> Option<Plan> {
        let claim = self
            .claims
            .get_key(key)
            .filter(|claim| provision::is_waiting(claim))?;
        if self.volumes.get("", &provision::volume_name(&claim)).is_some() {
            return None;
        }
        let class = self
            .classes
            .get("", claim_class(&claim))
            .filter(|class| class.provisioner == volume::PROVISIONER)?;
        let node = claim
            .annotations()
            .get(SELECTED_NODE)
            .and_then(|name| self.nodes.get("", name));
        Some(provision::plan_claim(
            &claim,
            &class,
            node.as_deref(),
            &self.data_dir,
        ))
    }

    fn plan_expansion(&self, key: &Key, now: Timestamp) -> Option<Plan> {
        let claim = self.claims.get_key(key)?;
        let volume = self
            .volumes
            .get("", claim.spec.as_ref()?.volume_name.as_deref()?)?;
        Some(Plan::of(vec![expand::next_write(&claim, &volume, now)?]))
    }

    fn plan_volume(&self, key: &Key) -> Option<Plan> {
        let volume = self.volumes.get_key(key)?;
        let node = volume::node(&volume)?;
        let node_exists = self.nodes.get("", node).is_some() || !self.absences.is_lost(node);
        let events = self.events.by_index(BY_VOLUME, &volume.uid()?);
        let confirmed = Task::of(&volume)
            .is_some_and(|task| events.iter().any(|event| task.is_confirmed_by(event, node)));
        Some(Plan::of(vec![reclaim::next_write(
            &volume,
            confirmed,
            node_exists,
        )?]))
    }
}

impl Controller for Provisioner {
    fn name(&self) -> &'static str {
        "local-path-provisioner"
    }

    fn plan(&self, key: &Key, now: Timestamp, _: Option<&Failure>) -> Plan {
        let plan = if key.namespace.is_empty() {
            self.plan_volume(key)
        } else {
            self.plan_claim(key).or_else(|| self.plan_expansion(key, now))
        };
        plan.unwrap_or_default()
    }
}

/// The key of the volume's claim, or else its own.
fn claim_key(volume: &PersistentVolume) -> Key {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    claim
        .and_then(|claim| Some(Key::new(claim.namespace.as_deref()?, claim.name.as_deref()?)))
        .unwrap_or_else(|| Key::of(volume))
}

fn enqueue<K: Object>(informer: &Informer<K>, queue: &Queue<Key>, key: fn(&K) -> Key) {
    let queue = queue.clone();
    informer.on(move |change| queue.add(key(change.object())));
}

fn offer_to_slow_pass<K: Object>(informer: &Informer<K>, queue: &Queue<Key>) {
    let informer = informer.clone();
    queue.add_source(move || informer.list().iter().map(|object| Key::of(&**object)).collect());
}
