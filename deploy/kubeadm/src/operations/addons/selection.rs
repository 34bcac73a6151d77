//! The ConfigMap that records which optional add-ons are enabled.

use anyhow::Context;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use serde_json::{Map, Value};

use crate::model::addons::optional::{ALL, CONFIG_MAP, Optional};
use crate::operations::{api, cluster};
use crate::render::objects;

/// The add-ons that a version of the ConfigMap enables. Names of later releases are ignored.
pub fn enabled_in(config_map: ConfigMap) -> Vec<Optional> {
    enabled_or(config_map, |_| false)
}

/// As [`enabled_in`]. `unlisted` decides about an add-on without an entry.
pub(crate) fn enabled_or(config_map: ConfigMap, unlisted: impl Fn(&Optional) -> bool) -> Vec<Optional> {
    let data = config_map.data.unwrap_or_default();
    ALL.into_iter()
        .filter(|addon| {
            data.get(addon.name)
                .map_or_else(|| unlisted(addon), |state| state == "enabled")
        })
        .collect()
}

/// The enabled add-ons; `None` if no choice has been recorded.
pub async fn fetch(client: &Client) -> anyhow::Result<Option<Vec<Optional>>> {
    let found = cluster::config_maps(client).get_opt(CONFIG_MAP).await;
    Ok(found.context("read the list of add-ons")?.map(enabled_in))
}

/// Records the state of some add-ons, leaving the others as they are.
pub async fn record(client: &Client, addons: &[Optional], enabled: bool) -> anyhow::Result<()> {
    let state = if enabled { "enabled" } else { "disabled" };
    let data: Map<String, Value> = addons
        .iter()
        .map(|addon| (addon.name.to_owned(), state.into()))
        .collect();
    api::ensure(client, &objects::config_map(CONFIG_MAP, &data.into())).await
}
