//! Turns on Keelson's pod network in a cluster that was created without one, when an administrator's ConfigMap asks.
//!
//! A control node changes the cluster's settings and records the ConfigMap's UID in the add-ons' ConfigMap, which all
//! nodes can watch. Each UID takes effect once, so it does not undo a later change of the settings.

use std::sync::Arc;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Client, ResourceExt};
use serde_json::json;
use tokio::task::spawn_blocking;

use super::duty::{Cause, Run};
use crate::host::{hardening, services};
use crate::io::files;
use crate::model::addons::{NETWORK, optional};
use crate::model::cluster::Cluster;
use crate::model::settings::Settings;
use crate::operations::addons::credentials;
use crate::operations::{api, cluster, versions};
use crate::render::{objects, units};

const CONFIG_MAP: &str = "keelson-pod-network";
/// The key in the add-ons' ConfigMap.
const HANDLED_KEY: &str = "network.switch";

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("ConfigMap {CONFIG_MAP} must have 'state: enabled' as its only data: correct or delete it")]
struct InvalidSwitch;

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the list of add-ons is missing: run 'kubeadm init phase addon optional' on a control node")]
struct MissingAddons;

pub(super) async fn in_cluster(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(CONFIG_MAP, async |found, cause| {
        let Some(uid) = request(found)? else {
            return Ok(());
        };
        let addons = run.cached(cluster::config_maps(&run.client), optional::CONFIG_MAP);
        if cause == Cause::SlowPass && !is_pending(&uid, addons.await.as_deref().cloned())? {
            return Ok(());
        }
        switch_cluster(&run.client, &run.settings, &uid).await
    })
    .await
}

pub(super) async fn on_node(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(optional::CONFIG_MAP, async |found, _| {
        switch_node(&run.client, &run.settings, found).await
    })
    .await
}

/// The UID of a ConfigMap that asks for the network.
fn request(found: Option<ConfigMap>) -> Result<Option<String>, InvalidSwitch> {
    match found {
        None => Ok(None),
        Some(switch) if json!(switch.data) == json!({"state": "enabled"}) => Ok(switch.uid()),
        Some(_) => Err(InvalidSwitch),
    }
}

fn handled(addons: Option<ConfigMap>) -> Option<String> {
    addons?.data?.remove(HANDLED_KEY)
}

/// Recording the UID must not create the add-ons' ConfigMap, which would then count as a choice of no add-ons.
fn is_pending(uid: &str, addons: Option<ConfigMap>) -> Result<bool, MissingAddons> {
    if addons.is_none() {
        return Err(MissingAddons);
    }
    Ok(handled(addons).as_deref() != Some(uid))
}

async fn switch_cluster(client: &Client, settings: &Settings, uid: &str) -> anyhow::Result<()> {
    let addons = cluster::config_maps(client).get_opt(optional::CONFIG_MAP).await?;
    if !is_pending(uid, addons)? {
        return Ok(());
    }
    let mut stored = Cluster::fetch(client).await?;
    stored.require_all_documents(true)?;
    if std::mem::take(&mut stored.keelson.network.disabled) {
        let wanted = Settings {
            cluster: stored,
            ..settings.clone()
        };
        NETWORK.install(client, &wanted, false).await?;
        let document = wanted.cluster.config_map(&wanted.endpoint())["data"]["KeelsonConfiguration"].take();
        let data = json!({"KeelsonConfiguration": document});
        api::ensure(client, &objects::config_map(versions::CONFIG_MAP, &data)).await?;
        tracing::info!("turned on the pod network in the cluster's settings");
    }
    api::ensure(
        client,
        &objects::config_map(optional::CONFIG_MAP, &json!({HANDLED_KEY: uid})),
    )
    .await
}

/// The UID of a switch that this node has not recorded.
fn unrecorded(addons: Option<ConfigMap>, recorded: Option<&str>) -> Option<String> {
    handled(addons).filter(|uid| Some(uid.as_str()) != recorded)
}

/// What a node does about such a switch.
#[derive(Debug, PartialEq)]
enum Step {
    Record,
    Start { requests_certificate: bool },
}

/// Only a node without the network reads the `stored` settings.
fn plan(stored: Option<&Cluster>, is_control_node: bool) -> Step {
    match stored {
        Some(stored) if !stored.keelson.network.disabled => Step::Start {
            requests_certificate: !is_control_node,
        },
        _ => Step::Record,
    }
}

async fn switch_node(
    client: &Client,
    settings: &Arc<Settings>,
    addons: Option<ConfigMap>,
) -> anyhow::Result<()> {
    let record = settings.layout.kubelet().join("keelson-network-switch");
    let Some(uid) = unrecorded(addons, files::read(&record).ok().as_deref()) else {
        return Ok(());
    };
    let mut stored = None;
    if settings.cluster.keelson.network.disabled {
        stored
            .insert(Cluster::fetch(client).await?)
            .require_all_documents(true)?;
    }
    match plan(stored.as_ref(), settings.node.control_plane) {
        Step::Record => files::write_public(&record, &uid),
        Step::Start { requests_certificate } => {
            if requests_certificate {
                credentials::refresh(client, settings, &[NETWORK]).await?;
            }
            let own = settings.clone();
            // The restarted agent writes the record.
            spawn_blocking(move || start(&own)).await?
        }
    }
}

/// The settings are saved after the unit has started, so that an interruption repeats this.
fn start(loaded: &Settings) -> anyhow::Result<()> {
    let (manager, layout) = (loaded.manager, &loaded.layout);
    let _lock = layout.lock()?;
    let mut settings = Settings::load(layout)?.context("this node has been reset")?;
    ensure!(
        settings.unfinished.is_none() && !layout.rollback().exists(),
        "a kubeadm command on this node has not finished"
    );
    settings.cluster.keelson.network.disabled = false;
    if settings.node.control_plane && !layout.conf(NETWORK.conf).exists() {
        NETWORK.issue(&settings)?;
    }
    let mut network = units::of(&settings)?;
    network.retain(|unit| unit.name == NETWORK.unit);
    services::prepare(manager, &network)?;
    for unit in &network {
        hardening::write_config(
            &settings,
            &services::unit_file(layout, unit.name),
            &units::render(unit),
        )?;
    }
    tracing::info!("starting the pod network");
    services::start(manager, layout, &[NETWORK.unit])?;
    settings.save()?;
    // Its checks, firewall rules and renewals follow the settings that it started with.
    services::restart(manager, layout, &[units::AGENT])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_documented_data_turns_the_network_on() {
        let switch = |data: serde_json::Value| {
            let object = json!({"metadata": {"uid": "one"}, "data": data});
            request(Some(serde_json::from_value(object).unwrap()))
        };
        assert_eq!(request(None), Ok(None));
        assert_eq!(switch(json!({"state": "enabled"})), Ok(Some("one".to_owned())));
        for data in [
            json!(null),
            json!({"state": "disabled"}),
            json!({"state": "enabled", "mtu": "1"}),
        ] {
            assert_eq!(switch(data), Err(InvalidSwitch));
        }
    }

    #[test]
    fn a_switch_waits_for_the_list_of_add_ons_and_acts_once() {
        let addons: ConfigMap = serde_json::from_value(json!({"data": {HANDLED_KEY: "one"}})).unwrap();
        assert_eq!(is_pending("one", None), Err(MissingAddons));
        assert_eq!(is_pending("one", Some(addons.clone())), Ok(false));
        assert_eq!(is_pending("two", Some(addons.clone())), Ok(true));
        for (recorded, expected) in [
            (None, Some("one")),
            (Some("old"), Some("one")),
            (Some("one"), None),
        ] {
            assert_eq!(unrecorded(Some(addons.clone()), recorded).as_deref(), expected);
        }
    }

    #[test]
    fn plan_starts_the_network_only_while_the_cluster_has_it() {
        let (on, mut off) = (Cluster::default(), Cluster::default());
        off.keelson.network.disabled = true;
        let start = |requests_certificate| Step::Start { requests_certificate };
        for (stored, is_control_node, expected) in [
            (None, true, Step::Record),
            (Some(&off), true, Step::Record),
            (Some(&on), true, start(false)),
            (Some(&on), false, start(true)),
        ] {
            assert_eq!(plan(stored, is_control_node), expected);
        }
    }

    #[test]
    fn starting_installs_the_unit_and_records_the_setting() {
        let (_dir, mut settings) = crate::testing::control_node();
        settings.cluster.keelson.network.disabled = true;
        settings.save().unwrap();
        let layout = &settings.layout;
        let held = layout.lock().unwrap();
        start(&settings).unwrap_err();
        held.unlock().unwrap();
        start(&settings).unwrap();
        assert!(services::unit_file(layout, NETWORK.unit).exists() && layout.conf(NETWORK.conf).exists());
        assert!(
            !Settings::load(layout)
                .unwrap()
                .unwrap()
                .cluster
                .keelson
                .network
                .disabled
        );
    }
}
