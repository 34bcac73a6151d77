//! Publishes CSI drivers in the CSINode object and the node's labels and annotation. Callers serialize writes.

use super::Error;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_proto::csi::v1::NodeGetInfoResponse;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Drivers' names of the node, as a JSON object by driver.
const NODE_ID: &str = "csi.volume.kubernetes.io/nodeid";

/// Tries of one write, and the pause after the first; upstream's.
const TRIES: u32 = 4;
const PAUSE: Duration = Duration::from_millis(10);

/// A driver's node id and topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    pub driver: String,
    node_id: String,
    volumes_max: Option<i32>,
    topology: BTreeMap<String, String>,
}

impl NodeInfo {
    pub(crate) fn from_response(driver: &str, answer: NodeGetInfoResponse) -> Result<Self, Error> {
        if answer.node_id.is_empty() {
            return Err(Error::NoNodeId);
        }
        let most = answer.max_volumes_per_node;
        let topology = answer.accessible_topology.unwrap_or_default();
        Ok(NodeInfo {
            driver: driver.to_owned(),
            node_id: answer.node_id,
            volumes_max: (most > 0).then(|| i32::try_from(most).unwrap_or(i32::MAX)),
            topology: topology.segments.into_iter().collect(),
        })
    }

    fn entry(&self) -> CSINodeDriver {
        CSINodeDriver {
            name: self.driver.clone(),
            node_id: self.node_id.clone(),
            topology_keys: (!self.topology.is_empty()).then(|| self.topology.keys().cloned().collect()),
            allocatable: self
                .volumes_max
                .map(|count| VolumeNodeResources { count: Some(count) }),
        }
    }
}

/// The driver list with this driver added or updated; `None` if nothing changes.
fn with_driver(drivers: &[CSINodeDriver], info: &NodeInfo) -> Option<Vec<CSINodeDriver>> {
    let entry = info.entry();
    if drivers.contains(&entry) {
        return None;
    }
    let mut others = without_driver(drivers, &info.driver).unwrap_or_else(|| drivers.to_vec());
    others.push(entry);
    Some(others)
}

/// The drivers of a node without one; none where it is not there.
fn without_driver(drivers: &[CSINodeDriver], name: &str) -> Option<Vec<CSINodeDriver>> {
    let others: Vec<_> = drivers.iter().filter(|d| d.name != name).cloned().collect();
    (others.len() < drivers.len()).then_some(others)
}

/// The node id annotation with a driver added or removed. An invalid annotation is replaced.
fn node_ids(node: &Node, driver: &str, id: Option<&str>) -> Value {
    let old = node.metadata.annotations.as_ref().and_then(|a| a.get(NODE_ID));
    let mut ids: BTreeMap<String, String> = old
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    match id {
        Some(id) => drop(ids.insert(driver.to_owned(), id.to_owned())),
        None => drop(ids.remove(driver)),
    }
    match ids.is_empty() {
        true => Value::Null,
        false => json!(json!(ids).to_string()),
    }
}

/// The node's labels and annotation for a driver. Conflicting labels are not overwritten.
fn node_patch(node: &Node, info: &NodeInfo) -> Result<Value, Error> {
    let labels = node.metadata.labels.as_ref();
    for (key, value) in &info.topology {
        if let Some(old) = labels
            .and_then(|labels| labels.get(key))
            .filter(|old| *old != value)
        {
            return Err(Error::Topology {
                key: key.clone(),
                value: value.clone(),
                old: old.clone(),
            });
        }
    }
    let ids = node_ids(node, &info.driver, Some(&info.node_id));
    Ok(json!({"metadata": {"annotations": {NODE_ID: ids}, "labels": info.topology}}))
}

/// The CSINode of a node without drivers: it goes with the node.
fn csi_node(node: &Node) -> CSINode {
    let name = node.metadata.name.clone().unwrap_or_default();
    CSINode {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            owner_references: Some(vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Node".into(),
                name,
                uid: node.metadata.uid.clone().unwrap_or_default(),
                ..OwnerReference::default()
            }]),
            ..ObjectMeta::default()
        },
        ..CSINode::default()
    }
}

fn is_owned(found: &CSINode, node: &Node) -> bool {
    let owners = found.metadata.owner_references.iter().flatten();
    owners
        .into_iter()
        .any(|owner| owner.kind == "Node" && Some(&owner.uid) == node.metadata.uid.as_ref())
}

/// Writes for one node.
pub struct Record {
    client: kube::Client,
    name: String,
}

impl Record {
    pub fn new(client: kube::Client, name: String) -> Self {
        Record { client, name }
    }

    /// Makes the CSINode where there is none.
    pub(crate) async fn ensure(&self) -> Result<(), Error> {
        self.change(|_| None).await
    }

    /// Publishes a driver.
    pub(crate) async fn publish(&self, info: &NodeInfo) -> Result<(), Error> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.name).await?;
        self.patch(&nodes, node_patch(&node, info)?).await?;
        self.change(|drivers| with_driver(drivers, info)).await
    }

    /// Updates the volume limit of a published driver. Its other fields are immutable.
    pub(crate) async fn update_limit(&self, info: &NodeInfo) -> Result<(), Error> {
        let limit = info.entry().allocatable;
        self.change(|drivers| {
            let mut drivers = drivers.to_vec();
            let own = drivers
                .iter_mut()
                .find(|one| one.name == info.driver && one.allocatable != limit)?;
            own.allocatable.clone_from(&limit);
            Some(drivers)
        })
        .await
    }

    /// Unpublishes a driver. Its topology labels stay.
    pub(crate) async fn unpublish(&self, driver: &str) -> Result<(), Error> {
        self.change(|drivers| without_driver(drivers, driver)).await?;
        let nodes: Api<Node> = Api::all(self.client.clone());
        let node = nodes.get(&self.name).await?;
        let annotations = json!({NODE_ID: node_ids(&node, driver, None)});
        self.patch(&nodes, json!({"metadata": {"annotations": annotations}}))
            .await
    }

    async fn patch(&self, nodes: &Api<Node>, patch: Value) -> Result<(), Error> {
        let patched = nodes
            .patch(&self.name, &PatchParams::default(), &Patch::Merge(patch))
            .await;
        patched.map(drop).map_err(Error::Api)
    }

    /// Updates the driver list, retrying on conflicts.
    async fn change(
        &self,
        change: impl Fn(&[CSINodeDriver]) -> Option<Vec<CSINodeDriver>>,
    ) -> Result<(), Error> {
        let mut pause = PAUSE;
        let mut tries = 0;
        loop {
            tries += 1;
            match self.try_change(&change).await {
                Err(error) if tries == TRIES => {
                    return Err(Error::CsiNode(self.name.clone(), error));
                }
                Err(_) => tokio::time::sleep(pause).await,
                Ok(()) => return Ok(()),
            }
            pause *= 5;
        }
    }

    async fn try_change(
        &self,
        change: &impl Fn(&[CSINodeDriver]) -> Option<Vec<CSINodeDriver>>,
    ) -> Result<(), kube::Error> {
        let api: Api<CSINode> = Api::all(self.client.clone());
        let node = Api::<Node>::all(self.client.clone()).get(&self.name).await?;
        let mut found = match api.get_opt(&self.name).await? {
            Some(found) if is_owned(&found, &node) => found,
            old => {
                if old.is_some() {
                    // Of a node of the same name that was there before.
                    api.delete(&self.name, &DeleteParams::default()).await?;
                }
                api.create(&PostParams::default(), &csi_node(&node)).await?
            }
        };
        let Some(drivers) = change(&found.spec.drivers) else {
            return Ok(());
        };
        found.spec.drivers = drivers;
        api.replace(&self.name, &PostParams::default(), &found)
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_proto::csi::v1::Topology;

    fn info(driver: &str, zone: &str, most: i64) -> NodeInfo {
        let segments = [("example.com/zone".to_owned(), zone.to_owned())].into();
        let answer = NodeGetInfoResponse {
            node_id: "id-1".into(),
            max_volumes_per_node: most,
            accessible_topology: Some(Topology { segments }),
        };
        NodeInfo::from_response(driver, answer).unwrap()
    }

    #[test]
    fn drivers_come_change_and_go() {
        let one = with_driver(&[], &info("a", "z", 5)).unwrap();
        assert_eq!(with_driver(&one, &info("a", "z", 5)), None);
        let two = with_driver(&one, &info("b", "z", 0)).unwrap();
        let limits: Vec<_> = two.iter().map(|d| (&*d.name, d.allocatable.is_some())).collect();
        assert_eq!(limits, [("a", true), ("b", false)]);
        let changed = with_driver(&two, &info("a", "z", 6)).unwrap();
        assert_eq!((changed.len(), &*changed[1].name), (2, "a"));
        assert_eq!(without_driver(&changed, "a").unwrap().len(), 1);
        assert_eq!(without_driver(&one, "b"), None);
        assert!(NodeInfo::from_response("a", NodeGetInfoResponse::default()).is_err());
    }

    #[test]
    fn the_node_says_where_it_is_and_what_it_is_called() {
        let node = |labels: Value, ids: &str| -> Node {
            serde_json::from_value(json!({"metadata": {"labels": labels, "annotations": {NODE_ID: ids}}}))
                .unwrap()
        };
        let patch = node_patch(&node(json!({}), r#"{"b":"x"}"#), &info("a", "z", 0)).unwrap();
        assert_eq!(
            patch["metadata"],
            json!({"annotations": {NODE_ID: r#"{"a":"id-1","b":"x"}"#}, "labels": {"example.com/zone": "z"}})
        );
        let elsewhere = node(json!({"example.com/zone": "y"}), "");
        let refused = node_patch(&elsewhere, &info("a", "z", 0))
            .unwrap_err()
            .to_string();
        assert!(
            refused.starts_with("detected topology value collision"),
            "{refused}"
        );
        assert_eq!(node_ids(&node(json!({}), r#"{"a":"x"}"#), "a", None), Value::Null);
    }
}
