//! Watches Services, EndpointSlices and this Node, and converts their events for the sync loop.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::changes::{Change, changes, namespaced_key};
use kube::runtime::watcher;
use kube::{Api, Client};
use tokio::sync::mpsc;

use crate::metrics::Trigger;
use crate::model::{Family, NodeInfo, ServiceInfo, ServiceName, Slice};

/// An event for the sync loop.
pub enum Message {
    /// With the Service's UID.
    Service(ServiceName, Option<String>, Option<ServiceInfo>),
    Slice(ServiceName, String, Option<Slice>, Option<Trigger>),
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
pub fn watch(client: &Client, node: &str, sender: &mpsc::Sender<Vec<Message>>) {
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
        )),
        Change::Gone(key) => Some(Message::Service(parse(&key), None, None)),
        Change::Synced => Some(Message::Synced),
    });
    let (own, mut owners) = (node.to_owned(), SliceOwners::default());
    let slices = changes::<EndpointSlice>(
        Api::all(client.clone()),
        config().labels(OURS_WITH_ADDRESS),
        namespaced_key,
    );
    forward(slices, sender, move |change| owners.messages(change, &own));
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

/// The Service of each slice, by the slice's key. A slice can change its Service, and a deleted one does not name it.
#[derive(Default)]
struct SliceOwners(HashMap<String, ServiceName>);

impl SliceOwners {
    fn messages(&mut self, change: Change<EndpointSlice>, own_node: &str) -> Vec<Message> {
        let (key, slice) = match change {
            Change::Applied(slice) => (namespaced_key(&slice), Some(slice)),
            Change::Gone(key) => (key, None),
            Change::Synced => return vec![Message::Synced],
        };
        let name = key.split_once('/').map_or(&*key, |(_, name)| name).to_owned();
        let owner = slice.as_ref().and_then(Slice::owner);
        let former = match &owner {
            Some(owner) => self.0.insert(key, owner.clone()).filter(|former| former != owner),
            None => self.0.remove(&key),
        };
        let removal = former.map(|former| Message::Slice(former, name.clone(), None, None));
        let update = owner.zip(slice).map(|(owner, slice)| {
            Message::Slice(owner, name, Some(Slice::new(&slice, own_node)), trigger(&slice))
        });
        removal.into_iter().chain(update).collect()
    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn slice_leaves_its_service_when_its_label_changes() {
        let labelled = |service: Option<&str>| {
            let labels = service.map(|service| json!({"kubernetes.io/service-name": service}));
            let slice = json!({"metadata": {"namespace": "ns", "name": "s", "labels": labels}, "addressType": "IPv4"});
            Change::Applied(serde_json::from_value(slice).unwrap())
        };
        let mut owners = SliceOwners::default();
        for (change, expected) in [
            (labelled(Some("blue")), "+ns/blue:s"),
            (labelled(Some("blue")), "+ns/blue:s"),
            (labelled(Some("green")), "-ns/blue:s +ns/green:s"),
            (labelled(None), "-ns/green:s"),
            (labelled(Some("blue")), "+ns/blue:s"),
            (Change::Gone("ns/s".to_owned()), "-ns/blue:s"),
        ] {
            let messages = owners
                .messages(change, "n")
                .into_iter()
                .map(|message| match message {
                    Message::Slice(service, name, Some(_), _) => format!("+{service}:{name}"),
                    Message::Slice(service, name, None, _) => format!("-{service}:{name}"),
                    _ => panic!("not about a slice"),
                });
            assert_eq!(Vec::from_iter(messages).join(" "), expected);
        }
        assert!(owners.0.is_empty());
    }
}
