//! Keeps the ingress add-on's rights, endpoints and list of nodes in line with its node selector.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::watch_object;
use kube::api::{Api, DeleteParams, ListParams, PartialObjectMeta};
use kube::runtime::watcher::{self, Event};
use kube::{Client, ResourceExt};
use kubeadm_model::api::maintain_if_present;
use serde_json::json;

use crate::host::services;
use crate::model::addons::optional::{CONFIG_MAP, INGRESS, Optional};
use crate::model::addons::placement::{NODES_KEY, Placement, SELECTOR_KEY, check_selector};
use crate::model::settings::Settings;
use crate::operations::addons::selection;
use crate::operations::{api, cluster};
use crate::render::objects;

fn of(config_map: Option<&ConfigMap>) -> Placement {
    config_map
        .and_then(|found| found.data.as_ref())
        .map(Placement::of)
        .unwrap_or_default()
}

pub(crate) async fn fetch(client: &Client) -> anyhow::Result<Placement> {
    let found = cluster::config_maps(client).get_opt(CONFIG_MAP).await;
    Ok(of(found.context("read the list of add-ons")?.as_ref()))
}

/// The enabled add-ons, without those that this node is not chosen for. One without an entry stays as it is.
pub(crate) fn enabled_here(config_map: Option<ConfigMap>, settings: &Settings) -> Vec<Optional> {
    let (placement, node) = (of(config_map.as_ref()), &settings.node);
    let is_installed = |addon: &Optional| !services::present(&settings.layout, &[addon.unit]).is_empty();
    let mut enabled = selection::enabled_or(config_map.unwrap_or_default(), is_installed);
    enabled.retain(|addon| node.control_plane || placement.admits(addon.unit, &node.name));
    enabled
}

/// Records a selector and applies it. An empty one lifts the limit.
pub(crate) async fn choose(client: &Client, selector: &str) -> anyhow::Result<()> {
    check_selector(selector).context("invalid --node-selector")?;
    api::ensure(
        client,
        &objects::config_map(CONFIG_MAP, &json!({SELECTOR_KEY: selector})),
    )
    .await?;
    apply(client).await
}

/// Applies the selector whenever it or the set of matching Nodes changes. Returns only if a request fails.
pub(crate) async fn follow(client: &Client, slow_pass: Duration) -> anyhow::Result<()> {
    let mut versions = watch_object(cluster::config_maps(client), CONFIG_MAP);
    let (mut seen, mut nodes) = (Placement::default(), futures::stream::pending().boxed());
    let (mut matching, mut slow_passes) = (BTreeSet::new(), tokio::time::interval(slow_pass));
    loop {
        tokio::select! {
            next = versions.try_next() => {
                let next = of(next?.context("the watch has ended")?.as_ref());
                if next.selector != seen.selector {
                    nodes = match &next.selector {
                        Some(selector) => {
                            let api = Api::<PartialObjectMeta<Node>>::all(client.clone());
                            keelson_client::watch(api, watcher::Config::default().labels(selector)).boxed()
                        }
                        None => futures::stream::pending().boxed(),
                    };
                }
                seen = next;
            }
            next = nodes.try_next() => match next?.context("the watch has ended")? {
                Event::Init => {
                    matching.clear();
                    continue;
                }
                Event::InitApply(node) => {
                    matching.insert(node.name_any());
                    continue;
                }
                Event::Apply(node) => {
                    matching.insert(node.name_any());
                    if seen.admits(INGRESS.unit, &node.name_any()) {
                        continue;
                    }
                }
                Event::Delete(node) => _ = matching.remove(&node.name_any()),
                Event::InitDone => {}
            },
            _ = slow_passes.tick() => {
                if seen.nodes.as_ref() == seen.selector.as_ref().map(|_| &matching) {
                    continue;
                }
            }
        }
        apply(client).await?;
    }
}

/// The placement for the matching Nodes, and the change of the ConfigMap's data if it has another list.
fn plan(recorded: &Placement, matching: BTreeSet<String>) -> (Placement, Option<serde_json::Value>) {
    let wanted = Placement {
        selector: recorded.selector.clone(),
        nodes: recorded.selector.is_some().then_some(matching),
    };
    let list = wanted
        .nodes
        .as_ref()
        .map(|nodes| Vec::from_iter(nodes.iter().cloned()).join(","));
    let change = (wanted != *recorded).then(|| json!({NODES_KEY: list}));
    (wanted, change)
}

/// Whether an EndpointSlice is that of a worker that may not run the ingress.
fn is_surplus(
    slice: &str,
    placement: &Placement,
    control_nodes: &crate::model::cluster::ControlNodes,
) -> bool {
    let node = slice.strip_suffix("-ipv4").or(slice.strip_suffix("-ipv6"));
    node.is_some_and(|node| !control_nodes.contains_key(node) && !placement.admits(INGRESS.unit, node))
}

/// The list of nodes comes after their rights, so that a worker starts the add-on only once it can work.
async fn apply(client: &Client) -> anyhow::Result<()> {
    let recorded = fetch(client).await?;
    if recorded == Placement::default() {
        return Ok(());
    }
    let validity = recorded.selector.as_deref().map_or(Ok(()), check_selector);
    let nodes = match &recorded.selector {
        Some(selector) if validity.is_ok() => matching(client, selector).await?,
        _ => BTreeSet::new(),
    };
    let (wanted, change) = plan(&recorded, nodes);
    for mut object in keelson_machinery::yaml::documents(INGRESS.manifest.as_bytes())? {
        if wanted.limit(&mut object) {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            maintain_if_present(client, &object)
                .await
                .with_context(|| format!("update the binding {name}"))?;
        }
    }
    if let Some(data) = change {
        api::ensure(client, &objects::config_map(CONFIG_MAP, &data)).await?;
    }
    withdraw_others(client, &wanted).await?;
    validity.with_context(|| format!("no worker runs the ingress, because {SELECTOR_KEY} is invalid"))
}

async fn matching(client: &Client, selector: &str) -> anyhow::Result<BTreeSet<String>> {
    let nodes = Api::<Node>::all(client.clone())
        .list_metadata(&ListParams::default().labels(selector))
        .await;
    Ok(nodes
        .context("list the ingress nodes")?
        .iter()
        .map(ResourceExt::name_any)
        .collect())
}

/// A worker that has lost its rights can no longer withdraw its own endpoints.
async fn withdraw_others(client: &Client, placement: &Placement) -> anyhow::Result<()> {
    let control_nodes = cluster::control_nodes(client).await?;
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), INGRESS.unit);
    for slice in slices
        .list_metadata(&ListParams::default())
        .await
        .context("list the ingress endpoints")?
    {
        let name = slice.name_any();
        if is_surplus(&name, placement, &control_nodes) {
            api::is_found(slices.delete(&name, &DeleteParams::default()).await)
                .with_context(|| format!("delete EndpointSlice {name}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placement(data: &serde_json::Value) -> Placement {
        Placement::of(&serde_json::from_value(data.clone()).unwrap())
    }

    #[test]
    fn plan_writes_the_list_of_nodes_only_if_it_differs() {
        for (data, expected) in [
            (json!({SELECTOR_KEY: "x"}), Some(json!({NODES_KEY: "a,b"}))),
            (
                json!({SELECTOR_KEY: "x", NODES_KEY: "a"}),
                Some(json!({NODES_KEY: "a,b"})),
            ),
            (json!({SELECTOR_KEY: "x", NODES_KEY: "a,b"}), None),
            (json!({NODES_KEY: "a,b"}), Some(json!({NODES_KEY: null}))),
        ] {
            let matching = ["a", "b"].map(str::to_owned).into();
            assert_eq!(plan(&placement(&data), matching).1, expected, "{data}");
        }
    }

    #[test]
    fn only_workers_that_are_not_chosen_lose_their_endpoints() {
        let chosen = placement(&json!({SELECTOR_KEY: "x", NODES_KEY: "a"}));
        let control_nodes = [("c".to_owned(), "192.0.2.3:6443".parse().unwrap())].into();
        let mut slices = vec!["a-ipv4", "b-ipv4", "b-ipv6", "c-ipv4", "foreign"];
        slices.retain(|slice| is_surplus(slice, &chosen, &control_nodes));
        assert_eq!(slices, ["b-ipv4", "b-ipv6"]);
    }
}
