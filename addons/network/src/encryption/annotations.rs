//! Reads the keys and endpoints of Nodes, and publishes this node's key.
//!
//! It is published with the kubelet's credentials, which the API server confines to their own Node.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::core::v1::Node;
use keelson_base::health::Condition;
use keelson_client::Informer;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::sync::{Notify, watch};

use super::key;
use super::mesh::Claim;
use crate::plan::Member;
use crate::problem::{Fault, Problem};
use crate::wake;

const KEY: &str = "keelson.io/wireguard-key";
const ENDPOINT: &str = "keelson.io/wireguard-endpoint";
/// More than any valid value has.
const VALUE_CHARS_MAX: usize = 160;
const TIMEOUT: Duration = Duration::from_secs(20);
/// The least time between two writes.
const PAUSE: Duration = Duration::from_secs(2);

/// What this node's Node should say about its key.
#[derive(Clone, Default)]
pub enum Publication {
    #[default]
    Unchanged,
    Proof(String),
    NoKey,
}

/// The annotations to keep in memory.
pub fn trimmed(node: &Node) -> Vec<(String, String)> {
    let read = |name: &str| {
        Some((
            name.to_owned(),
            node.annotations()
                .get(name)?
                .chars()
                .take(VALUE_CHARS_MAX)
                .collect(),
        ))
    };
    [KEY, ENDPOINT].into_iter().filter_map(read).collect()
}

/// Remembers the key for each Node's name and proof, so that a signature is checked once.
#[derive(Default)]
pub struct Reader(HashMap<(String, String), Option<String>>);

impl Reader {
    pub fn claims(
        &mut self,
        members: &[Member],
        nodes: &Informer<Node>,
        problems: &mut Vec<Problem>,
    ) -> Vec<Claim> {
        let mut earlier = std::mem::take(&mut self.0);
        let claim = |member: &Member| {
            let node = nodes.get("", &member.name)?;
            let key = node.annotations().get(KEY).map(|proof| {
                let entry = (member.name.clone(), proof.clone());
                let key = earlier
                    .remove(&entry)
                    .unwrap_or_else(|| key::verify(proof, &member.name));
                self.0.insert(entry, key.clone());
                key.ok_or(Fault::UnprovenKey)
            });
            let endpoint = node.annotations().get(ENDPOINT);
            let endpoint =
                endpoint.map(|text| super::mesh::parse_endpoint(text, members).ok_or(Fault::InvalidEndpoint));
            let mut report = |fault| problems.push(Problem::new(&member.name, fault));
            Some(Claim {
                id: format!("{}/{}", member.name, node.uid().unwrap_or_default()),
                member: member.clone(),
                key: key.and_then(|key| key.map_err(&mut report).ok()),
                endpoint: endpoint.and_then(|endpoint| endpoint.map_err(&mut report).ok()),
            })
        };
        members.iter().filter_map(claim).collect()
    }
}

/// Keeps the Node's annotation in line with `wanted`, also after the Node was recreated or restored.
pub async fn publish(
    kubeconfig: Option<&Path>,
    name: &str,
    nodes: &Informer<Node>,
    mut wanted: watch::Receiver<Publication>,
    ready: &Condition,
) -> Result<()> {
    let changed = Arc::new(Notify::new());
    wake::on_change(nodes, &changed);
    loop {
        let value = match wanted.borrow_and_update().clone() {
            Publication::Unchanged => None,
            Publication::Proof(proof) => Some(Some(proof)),
            Publication::NoKey => Some(None),
        };
        if let Some((value, node)) = value.zip(nodes.get("", name))
            && node.annotations().get(KEY) != value.as_ref()
        {
            if let Err(error) = patch(kubeconfig, name, value).await {
                ready.fail(format!(
                    "cannot publish the WireGuard key; check --node-kubeconfig: {error:#}"
                ));
            }
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        ready.pass();
        tokio::select! {
            () = changed.notified() => {}
            outcome = wanted.changed() => outcome?,
        }
    }
}

/// Connects each time, because the kubelet writes its credentials after this program has started, and rotates them.
async fn patch(kubeconfig: Option<&Path>, name: &str, value: Option<String>) -> Result<()> {
    let nodes = Api::<Node>::all(keelson_client::connect(kubeconfig, "keelson-network").await?);
    let change = Patch::Merge(json!({"metadata": {"annotations": {KEY: value}}}));
    tokio::time::timeout(TIMEOUT, nodes.patch(name, &PatchParams::default(), &change)).await??;
    Ok(())
}
