//! Watches Services, EndpointSlices and this Node, and converts their events for the sync loop.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::changes::{Change, changes, namespaced_key};
use keelson_rules::node_balancer::{Grant, Port};
use kube::runtime::watcher;
use kube::{Api, Client};
use tokio::sync::mpsc;

use crate::metrics::Trigger;
use crate::model::{Family, NodeInfo, ServiceInfo, ServiceName};
use crate::slices::{SliceUpdate, Slices};

/// An event for the sync loop.
pub(crate) enum Message {
    /// With the Service's UID, and the ports that it may have at the node's addresses.
    Service(ServiceName, Option<String>, Option<ServiceInfo>, BTreeSet<Port>),
    Slice(SliceUpdate, Option<Trigger>),
    /// `None` once it is deleted.
    Node(Option<NodeInfo>),
    Synced,
}

/// Kinds whose first list the loop waits for.
pub const KINDS: usize = 3;
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// Excludes Services that another proxy handles.
const OURS: &str = "!service.kubernetes.io/service-proxy-name";
const OURS_WITH_ADDRESS: &str = "!service.kubernetes.io/service-proxy-name,!service.kubernetes.io/headless";

/// Starts the watches. The differences of a new list are sent together, so that no sync sees a part of them.
pub(crate) fn watch(client: &Client, node: &str, sender: &mpsc::Sender<Vec<Message>>) {
    let client = &keelson_client::without_managed_fields(client.clone());
    let config = watcher::Config::default;
    let parse = |key: &str| {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        ServiceName {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    };
    let services = changes::<Service>(Api::all(client.clone()), config().labels(OURS), namespaced_key);
    forward(services, sender, move |change| match change {
        Change::Applied(service) => Some(Message::Service(
            parse(&namespaced_key(&service)),
            service.metadata.uid.clone(),
            ServiceInfo::new(&service),
            Grant::of(&service).unwrap_or_default().ports,
        )),
        Change::Gone(key) => Some(Message::Service(parse(&key), None, None, BTreeSet::new())),
        Change::Synced => Some(Message::Synced),
    });
    let (own, mut held) = (node.to_owned(), Slices::default());
    let slices = changes::<EndpointSlice>(
        Api::all(client.clone()),
        config().labels(OURS_WITH_ADDRESS),
        namespaced_key,
    );
    forward(slices, sender, move |change| {
        slice_messages(&mut held, change, &own)
    });
    let only = config().fields(&format!("metadata.name={node}"));
    forward(
        changes::<Node>(Api::all(client.clone()), only, namespaced_key),
        sender,
        |change| match change {
            Change::Applied(node) => Some(Message::Node(Some(NodeInfo::new(&node)))),
            Change::Gone(_) => Some(Message::Node(None)),
            Change::Synced => Some(Message::Synced),
        },
    );
}

fn slice_messages(slices: &mut Slices, change: Change<EndpointSlice>, own_node: &str) -> Vec<Message> {
    let (key, slice) = match change {
        Change::Applied(slice) => (namespaced_key(&slice), Some(slice)),
        Change::Gone(key) => (key, None),
        Change::Synced => return vec![Message::Synced],
    };
    let mut trigger = slice.as_ref().and_then(trigger);
    let updates = slices.update(&key, slice.as_ref(), own_node).into_iter();
    let message = |update: SliceUpdate| {
        let is_own = update.slice.is_some() && key.rsplit('/').next() == Some(&update.name);
        Message::Slice(update, trigger.take_if(|_| is_own))
    };
    updates.map(message).collect()
}

fn trigger(slice: &EndpointSlice) -> Option<Trigger> {
    let time = slice.metadata.annotations.as_ref()?.get(TRIGGER_TIME)?;
    let family = if slice.address_type == "IPv6" {
        Family::V6
    } else {
        Family::V4
    };
    Some((family, time.parse().ok()?))
}

fn forward<K: keelson_client::Object, M: IntoIterator<Item = Message> + Send + 'static>(
    mut changes: keelson_client::changes::Changes<K>,
    sender: &mpsc::Sender<Vec<Message>>,
    mut message: impl FnMut(Change<K>) -> M + Send + 'static,
) {
    let sender = sender.clone();
    tokio::spawn(async move {
        while let Some(batch) = changes.next_batch_with(|change, _| message(change)).await {
            let messages = Vec::from_iter(batch.into_iter().flatten());
            if !messages.is_empty() && sender.send(messages).await.is_err() {
                return;
            }
        }
    });
}
