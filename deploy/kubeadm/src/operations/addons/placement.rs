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

/// The list of nodes comes after their rights, so that a worker starts the add-on only once it can work.
async fn apply(client: &Client) -> anyhow::Result<()> {
    let recorded = fetch(client).await?;
    if recorded == Placement::default() {
        return Ok(());
    }
    let selector = recorded.selector.clone();
    let validity = selector.as_deref().map_or(Ok(()), check_selector);
    let nodes = match &selector {
        Some(selector) if validity.is_ok() => Some(matching(client, selector).await?),
        Some(_) => Some(BTreeSet::new()),
        None => None,
    };
    let wanted = Placement { selector, nodes };
    for mut object in keelson_machinery::yaml::documents(INGRESS.manifest.as_bytes())? {
        if wanted.limit(&mut object) {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            maintain_if_present(client, &object)
                .await
                .with_context(|| format!("update the binding {name}"))?;
        }
    }
    if wanted != recorded {
        let list = wanted
            .nodes
            .as_ref()
            .map(|nodes| Vec::from_iter(nodes.iter().cloned()).join(","));
        api::ensure(
            client,
            &objects::config_map(CONFIG_MAP, &json!({NODES_KEY: list})),
        )
        .await?;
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
        let node = name.strip_suffix("-ipv4").or(name.strip_suffix("-ipv6"));
        if node.is_some_and(|node| !control_nodes.contains_key(node) && !placement.admits(INGRESS.unit, node))
        {
            api::is_found(slices.delete(&name, &DeleteParams::default()).await)
                .with_context(|| format!("delete EndpointSlice {name}"))?;
        }
    }
    Ok(())
}
