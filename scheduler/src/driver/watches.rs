//! One watch per kind, from the API into the scheduling loop's channel.
//!
//! Objects are turned into the scheduler's own values here and dropped.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1 as api;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment};
use keelson_client::changes::{Change, Changes, changes, namespaced_key};
use keelson_client::projection::Projected;
use keelson_rules::field::Field;
use keelson_rules::kinds::DeviceTaintRule;
use keelson_rules::quantity::Quantity;
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use tokio::sync::mpsc;

use super::owner_fields::SelectorFields;
use super::pod_fields::SchedulingFields;
use crate::cache::details::{Attachment, Detail};
use crate::cache::devices::DeviceChange;
use crate::cache::objects::{Budget, ObjectKey, SelectorKind};
use crate::cache::observed::{ObjectChange, Observed};
use crate::model::labels::{Labels, Selector};
use crate::model::node::Node;
use crate::model::pod::{Pod, Uid};
use crate::model::volume::{BoundVolume, Capacity, Claim, Class, installed_drivers};

pub use crate::compat::forwarded::{Message, start};

/// What the loop receives.
pub(crate) enum Input {
    Observed(Observed),
    Detail(Detail),
    /// A kind's first list is complete.
    Synced,
    /// What follows from the change of one object, with its name.
    Object(String, Vec<Input>),
    /// Changes between which no decision may be made, such as the differences of a new list.
    Batch(Vec<Input>),
    /// A pod's binding ended, with or without success.
    Bound(Uid, bool),
    /// The status of an unschedulable pod has been written.
    Written(Uid),
    /// Like `Written`, but a write failed. These victims were not deleted.
    RefusalFailed(Uid, Vec<Arc<Pod>>),
}

fn observed(event: Observed) -> [Input; 1] {
    [Input::Observed(event)]
}

/// Kinds watched: the loop decides nothing before each of them is synced.
pub const KINDS: usize = 15;

/// Starts all watches.
pub(crate) fn start_all(client: &Client, sender: &mpsc::Sender<Input>) {
    let client = &keelson_client::without_managed_fields(client.clone());
    let pods = Api::all(client.clone());
    let unfinished = watcher::Config::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    let uid = |pod: &Projected<SchedulingFields>| pod.uid().unwrap_or_default();
    let gone = |uid: String| observed(Observed::PodGone(Uid(uid.into())));
    follow(
        changes(pods, unfinished, uid),
        sender,
        |pod| observed(Observed::Pod(Box::new(pod.0))),
        gone,
        Input::Synced,
    );

    let nodes = changes(
        Api::<api::Node>::all(client.clone()),
        watcher::Config::default(),
        |n| n.name_any(),
    );
    let gone = |name: String| observed(Observed::NodeGone(name.into()));
    follow(
        nodes,
        sender,
        |n| observed(Observed::Node(Box::new(Node::new(&n)))),
        gone,
        Input::Synced,
    );

    objects::<api::Namespace>(client, sender, |key, object| {
        ObjectChange::Namespace(key.1, object.map(|n| Labels::new(n.metadata.labels.as_ref())))
    });
    storage(client, sender);
    attachments(client, sender);
    devices(client, sender, DeviceChange::Claim);
    devices(client, sender, |key, slice| DeviceChange::Slice(key.1, slice));
    devices(client, sender, |key, class| DeviceChange::Class(key.1, class));
    taint_rules(client.clone(), sender.clone());
    objects::<PodDisruptionBudget>(client, sender, |key, object| {
        ObjectChange::Budget(key, object.map(budget))
    });
    selectors::<api::Service>(client, sender, "Service", |service| {
        Selector::from_map(service.spec.as_ref().and_then(|s| s.selector.as_ref()))
    });
    selectors::<api::ReplicationController>(client, sender, "ReplicationController", |controller| {
        Selector::from_map(controller.spec.as_ref().and_then(|s| s.selector.as_ref()))
    });
    selectors::<ReplicaSet>(client, sender, "ReplicaSet", |set| {
        Selector::new(set.spec.as_option().map(|s| &s.selector))
    });
    selectors::<StatefulSet>(client, sender, "StatefulSet", |set| {
        Selector::new(set.spec.as_option().map(|s| &s.selector))
    });
}

fn storage(client: &Client, sender: &mpsc::Sender<Input>) {
    detailed::<api::PersistentVolumeClaim>(client, sender, |key, object| {
        let mut owners = object.into_iter().flat_map(ResourceExt::owner_references);
        let controller = owners.find(|owner| owner.controller == Some(true));
        let detail = Detail::ClaimController(key.clone(), controller.map(|owner| owner.uid.as_str().into()));
        (ObjectChange::Claim(key, object.map(Claim::new)), Some(detail))
    });
    objects::<api::PersistentVolume>(client, sender, |key, object| {
        ObjectChange::Volume(key.1, object.map(BoundVolume::new))
    });
    objects::<StorageClass>(client, sender, |key, object| {
        ObjectChange::StorageClass(key.1, object.map(Class::new))
    });
    objects::<CSINode>(client, sender, |key, object| {
        let limits = object.map(installed_drivers).filter(|limits| !limits.is_empty());
        ObjectChange::VolumeLimits(key.1, limits)
    });
    detailed::<CSIDriver>(client, sender, |(_, name), driver| {
        let spec = driver.map(|driver| &driver.spec);
        let is_required = spec.is_some_and(|spec| spec.prevent_pod_scheduling_if_missing == Some(true));
        let reports =
            ObjectChange::ReportsCapacity(name.clone(), spec.and_then(|spec| spec.storage_capacity));
        (reports, Some(Detail::RequiresInstallation(name, is_required)))
    });
    detailed::<CSIStorageCapacity>(client, sender, |key, object| {
        let free =
            object.and_then(|object| Some(Quantity::parse_or_zero(&object.capacity.as_ref()?.0).value()));
        let capacity = ObjectChange::Capacity(key.clone(), object.map(Capacity::new));
        (capacity, Some(Detail::FreeStorage(key, free)))
    });
}

fn attachments(client: &Client, sender: &mpsc::Sender<Input>) {
    let all = changes(
        Api::all(client.clone()),
        watcher::Config::default(),
        VolumeAttachment::name_any,
    );
    let event = |name: String, attachment| [Input::Detail(Detail::Attachment(name.into(), attachment))];
    let apply = move |object: VolumeAttachment| {
        let attachment = object
            .spec
            .source
            .persistent_volume_name
            .as_deref()
            .map(|volume| Attachment {
                node: object.spec.node_name.as_str().into(),
                volume: volume.into(),
            });
        event(object.name_any(), attachment)
    };
    follow(all, sender, apply, move |name| event(name, None), Input::Synced);
}

/// An API server of an earlier version has no rules, and may start to serve them at any time.
fn taint_rules(client: Client, sender: mpsc::Sender<Input>) {
    let known = |is_known| Input::Detail(Detail::TaintRulesKnown(is_known));
    tokio::spawn(async move {
        let missing = async { _ = sender.send(known(true)).await };
        tokio::select! {
            () = keelson_controller::until_served::<DeviceTaintRule>(&client, missing) => {}
            () = sender.closed() => return,
        }
        _ = sender.send(known(false)).await;
        let all = changes(
            Api::all(client),
            watcher::Config::default(),
            DeviceTaintRule::name_any,
        );
        let event = |name: String, rule| [Input::Detail(Detail::TaintRule(name.into(), rule))];
        let apply = move |rule: DeviceTaintRule| event(rule.name_any(), Some(Arc::new(rule)));
        follow(all, &sender, apply, move |name| event(name, None), known(true));
    });
}

/// Only pods with ResourceClaims wait for these kinds, because their API group can be disabled.
fn devices<K: keelson_client::Object>(
    client: &Client,
    sender: &mpsc::Sender<Input>,
    change: fn(ObjectKey, Option<Arc<K>>) -> DeviceChange,
) {
    fn event(change: DeviceChange) -> Observed {
        Observed::Object(ObjectChange::Devices(change))
    }
    let all = changes::<K>(
        Api::all(client.clone()),
        watcher::Config::default(),
        namespaced_key,
    );
    let apply = move |mut object: K| {
        object.meta_mut().managed_fields = None;
        observed(event(change(
            split(&namespaced_key(&object)),
            Some(Arc::new(object)),
        )))
    };
    let gone = move |key: String| observed(event(change(split(&key), None)));
    let [synced] = observed(event(DeviceChange::Synced));
    follow(all, sender, apply, gone, synced);
}

fn split(key: &str) -> ObjectKey {
    let (namespace, name) = key.split_once('/').unwrap_or(("", key));
    (namespace.into(), name.into())
}

fn budget(budget: &PodDisruptionBudget) -> Budget {
    let status = budget.status.as_ref();
    let disrupted = status
        .and_then(|s| s.disrupted_pods.as_ref())
        .into_iter()
        .flatten();
    Budget {
        selector: Selector::new(budget.spec.as_ref().and_then(|s| s.selector.as_ref())),
        allowed: status.and_then(|s| s.disruptions_allowed).unwrap_or(0),
        disrupted: disrupted.map(|(name, _)| name.as_str().into()).collect(),
    }
}

fn selectors<K>(
    client: &Client,
    sender: &mpsc::Sender<Input>,
    kind: SelectorKind,
    selector: impl Fn(&K) -> Selector + Copy + Send + 'static,
) where
    K: keelson_client::Object,
{
    objects::<Projected<SelectorFields<K>>>(client, sender, move |key, object| {
        ObjectChange::Selector(kind, key, object.map(|object| selector(&object.0)))
    });
}

fn objects<K: keelson_client::Object>(
    client: &Client,
    sender: &mpsc::Sender<Input>,
    change: impl Fn(ObjectKey, Option<&K>) -> ObjectChange + Copy + Send + 'static,
) {
    detailed::<K>(client, sender, move |key, object| (change(key, object), None));
}

fn detailed<K: keelson_client::Object>(
    client: &Client,
    sender: &mpsc::Sender<Input>,
    change: impl Fn(ObjectKey, Option<&K>) -> (ObjectChange, Option<Detail>) + Copy + Send + 'static,
) {
    let all = changes::<K>(
        Api::all(client.clone()),
        watcher::Config::default(),
        namespaced_key,
    );
    let inputs = |(change, detail): (ObjectChange, Option<Detail>)| {
        detail
            .map(Input::Detail)
            .into_iter()
            .chain(observed(Observed::Object(change)))
    };
    let apply = move |object: K| inputs(change(split(&namespaced_key(&object)), Some(&object)));
    let gone = move |key: String| inputs(change(split(&key), None));
    follow(all, sender, apply, gone, Input::Synced);
}

/// Watches one kind until the loop is gone.
fn follow<K: keelson_client::Object, I: IntoIterator<Item = Input>>(
    mut changes: Changes<K>,
    sender: &mpsc::Sender<Input>,
    apply: impl Fn(K) -> I + Send + 'static,
    gone: impl Fn(String) -> I + Send + 'static,
    synced: Input,
) {
    let (sender, mut synced) = (sender.clone(), Some(synced));
    tokio::spawn(async move {
        let mut convert = move |change, name: &str| {
            let inputs = match change {
                Change::Applied(object) => Vec::from_iter(apply(object)),
                Change::Gone(key) => Vec::from_iter(gone(key)),
                Change::Synced => Vec::from_iter(synced.take()),
            };
            Input::Object(name.to_owned(), inputs)
        };
        while let Some(batch) = changes.next_batch_with(&mut convert).await {
            if sender.send(Input::Batch(batch)).await.is_err() {
                return;
            }
        }
    });
}
