//! Marks the DNS and ingress endpoints of a lost node unready, which their owner can no longer do.
//!
//! A Node is also lost when only its kubelet is down. An owner that still works may write its endpoint as ready again.
//! That stands for [`OVERRULE_LIFETIME`], after which the owner has to repeat it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use keelson_client::informer;
use kube::api::{Patch, PatchParams};
use kube::runtime::watcher;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::duty::{Run, SLOW_PASS_INTERVAL};
use super::state::Cache;
use crate::model::addons::optional::INGRESS;
use crate::operations::{api, repairs};

const OVERRULE_LIFETIME: Duration = Duration::from_secs(60);
/// Batches the events of many nodes. A lost node's endpoint may lose traffic for this long.
const BATCH_PERIOD: Duration = Duration::from_millis(100);
/// Lets the watch show the writes of a pass.
const PAUSE_AFTER_WRITES: Duration = Duration::from_secs(1);

pub(super) async fn of_dns(run: &Run) -> anyhow::Result<()> {
    follow(run, "kube-system", "kube-dns").await
}

/// The metrics add-on has no such duty, because its instances withdraw each other.
pub(super) async fn of_ingress(run: &Run) -> anyhow::Result<()> {
    follow(run, INGRESS.unit, INGRESS.unit).await
}

async fn follow(run: &Run, namespace: &str, service: &str) -> anyhow::Result<()> {
    let api = Api::<EndpointSlice>::namespaced(run.client.clone(), namespace);
    let of_service = watcher::Config::default().labels(&format!("kubernetes.io/service-name={service}"));
    let (nodes, slices) = (
        run.nodes(),
        run.kept(|| Cache::new(informer(api.clone(), of_service), |_, _| false)),
    );
    let (mut node_changes, mut slice_changes) = tokio::join!(nodes.synced(), slices.synced());
    let is_lost = |name: &str| {
        nodes
            .objects
            .get("", name)
            .is_some_and(|node| api::is_silent(&node))
    };
    let mut marks = Marks::default();
    loop {
        let mut outcome = Ok(());
        let changes = marks.plan(&slices.objects.list(), is_lost, Instant::now());
        let pause = if changes.is_empty() {
            BATCH_PERIOD
        } else {
            PAUSE_AFTER_WRITES
        };
        for (slice, is_ready) in changes {
            match write(run, &api, &slice, is_ready).await {
                Ok(true) if !is_ready => marks.note_unready(&slice),
                Ok(_) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome?;
        run.wait_for(tokio::time::sleep(pause)).await;
        let limit = if marks.has_overrule() {
            OVERRULE_LIFETIME / 6
        } else {
            SLOW_PASS_INTERVAL
        };
        tokio::select! {
            changed = node_changes.changed() => changed?,
            changed = slice_changes.changed() => changed?,
            () = tokio::time::sleep(limit) => {}
        }
    }
}

/// False if the slice has changed since. The watch then delivers that.
async fn write(
    run: &Run,
    api: &Api<EndpointSlice>,
    slice: &EndpointSlice,
    is_ready: bool,
) -> anyhow::Result<bool> {
    let (name, patch) = (slice.name_any(), Patch::Merge(readiness_patch(slice, is_ready)));
    let written = api::unless_superseded(api.patch(&name, &PatchParams::default(), &patch).await);
    let Some(written) = written.with_context(|| format!("update EndpointSlice {name}"))? else {
        return Ok(false);
    };
    let (reason, change) = match is_ready {
        true => ("EndpointRestored", "ready, because its node is back"),
        false => ("EndpointWithdrawn", "unready, because its node is lost"),
    };
    let message = format!("Marked {name} {change}");
    repairs::record(&run.client, &run.settings, &json!(written), reason, &message).await;
    Ok(true)
}

fn readiness_patch(slice: &EndpointSlice, is_ready: bool) -> Value {
    let mut endpoints = slice.endpoints.clone();
    for endpoint in endpoints.iter_mut().flatten() {
        let conditions = endpoint.conditions.get_or_insert_default();
        (conditions.ready, conditions.serving) = (Some(is_ready), Some(is_ready));
    }
    json!({"metadata": {"resourceVersion": slice.resource_version()}, "endpoints": endpoints})
}

#[derive(Clone, Copy)]
enum Mark {
    Unready,
    /// When the owner made it ready again.
    Overruled(Instant),
}

/// By name, the slices of lost nodes that have been unready.
#[derive(Default)]
struct Marks(BTreeMap<String, Mark>);

impl Marks {
    /// The slices of one Service that must change, each with its new readiness.
    fn plan(
        &mut self,
        slices: &[Arc<EndpointSlice>],
        is_lost: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Vec<(Arc<EndpointSlice>, bool)> {
        // If all nodes look lost, the fault is probably in the control plane, and the endpoints still work.
        let has_substitute = slices
            .iter()
            .flat_map(|slice| slice.endpoints.iter().flatten())
            .any(|endpoint| is_ready(endpoint) && !endpoint.node_name.as_deref().is_some_and(&is_lost));
        let (before, mut changes) = (std::mem::take(&mut self.0), Vec::new());
        for slice in slices {
            let Some(node) = slice.owner_references().iter().find(|owner| owner.kind == "Node") else {
                continue;
            };
            let is_marked = !slice.endpoints.iter().flatten().all(is_ready);
            if !is_lost(&node.name) {
                changes.extend(is_marked.then(|| (slice.clone(), true)));
                continue;
            }
            let name = slice.name_any();
            match before.get(&name) {
                _ if is_marked => _ = self.0.insert(name, Mark::Unready),
                Some(Mark::Unready) => _ = self.0.insert(name, Mark::Overruled(now)),
                Some(Mark::Overruled(since)) if now.duration_since(*since) < OVERRULE_LIFETIME => {
                    self.0.insert(name, Mark::Overruled(*since));
                }
                _ if has_substitute && slice.endpoints.iter().flatten().any(is_ready) => {
                    changes.push((slice.clone(), false));
                }
                _ => {}
            }
        }
        changes
    }

    /// The owner may overrule a mark before the watch shows it.
    fn note_unready(&mut self, slice: &EndpointSlice) {
        self.0.insert(slice.name_any(), Mark::Unready);
    }

    fn has_overrule(&self) -> bool {
        self.0.values().any(|mark| matches!(mark, Mark::Overruled(_)))
    }
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint
        .conditions
        .as_ref()
        .and_then(|conditions| conditions.ready)
        != Some(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(node: &str, owner: &str, is_ready: bool) -> Arc<EndpointSlice> {
        let owners = json!([{"apiVersion": "v1", "kind": owner, "name": node, "uid": "1"}]);
        let endpoint =
            json!({"addresses": ["192.0.2.1"], "nodeName": node, "conditions": {"ready": is_ready}});
        let metadata = json!({"name": node, "ownerReferences": owners});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint]});
        Arc::new(serde_json::from_value(slice).unwrap())
    }

    /// Node b has a ready endpoint of `owner`. Returns the new readiness of node a's.
    fn plan(marks: &mut Marks, is_ready: bool, owner: &str, lost: &str, now: Instant) -> Option<bool> {
        let slices = [slice("a", "Node", is_ready), slice("b", owner, true)];
        let changes = marks.plan(&slices, |node| lost.contains(node), now);
        assert!(changes.iter().all(|(slice, _)| slice.name_any() == "a"));
        changes.first().map(|(_, is_ready)| *is_ready)
    }

    #[test]
    fn an_endpoint_is_unready_while_its_node_is_lost_and_another_serves() {
        for (is_ready, owner, lost, expected) in [
            (true, "Node", "", None),
            (true, "Node", "a", Some(false)),
            (true, "Service", "a", Some(false)),
            (false, "Node", "a", None),
            (false, "Node", "", Some(true)),
            (true, "Node", "ab", None),
        ] {
            let found = plan(&mut Marks::default(), is_ready, owner, lost, Instant::now());
            assert_eq!(found, expected, "{is_ready} {owner} {lost}");
        }
    }

    #[test]
    fn an_owner_that_overrules_the_mark_is_left_alone_for_a_while() {
        let (mut marks, began) = (Marks::default(), Instant::now());
        for (seconds, is_ready, expected) in [
            (0, false, None),
            (300, true, None),
            (359, true, None),
            (360, true, Some(false)),
        ] {
            let now = began + Duration::from_secs(seconds);
            assert_eq!(
                plan(&mut marks, is_ready, "Node", "a", now),
                expected,
                "{seconds}"
            );
        }
    }

    #[test]
    fn the_patch_keeps_the_address() {
        let patch = readiness_patch(&slice("a", "Node", true), false);
        assert_eq!(
            patch["endpoints"][0]["conditions"],
            json!({"ready": false, "serving": false})
        );
        assert_eq!(patch["endpoints"][0]["addresses"], json!(["192.0.2.1"]));
    }
}
