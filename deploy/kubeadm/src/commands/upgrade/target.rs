//! What an upgrade leads to: the node's new settings, and the units that differ from them.

use std::path::Path;

use anyhow::{Context, ensure};

use super::host::UpgradeHost;
use super::local;
use crate::model::addons::optional;
use crate::model::changes::Change;
use crate::model::cluster::Cluster;
use crate::model::configuration::Configuration;
use crate::model::local_settings::LocalSettings;
use crate::model::settings::Settings;
use crate::operations::legacy;
use crate::phase::risks::{self, Origin};
use crate::phase::services::files_of;
use crate::render::units::{self, Unit};

pub(crate) struct Target {
    pub(crate) old: Settings,
    pub(crate) new: Settings,
    pub(crate) changes: Vec<Change>,
    pub(crate) scope: Scope,
    /// The part of `new` that only this node has.
    pub(crate) local: LocalSettings,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scope {
    Node,
    /// The node and the cluster-wide objects, as in `upgrade apply`.
    Cluster,
    /// Only the quota of the node's store member.
    Quota,
    /// Only the node's settings, starting from its record instead of the API. Its programs stay.
    Local,
    /// As `Node`, and the node gives up its local settings.
    Discard,
}

#[derive(Clone, Default)]
pub(crate) struct OutdatedUnits {
    pub(super) restart: Vec<Unit>,
    pub(super) remove: Vec<&'static str>,
    pub(super) interrupts_store: bool,
    /// No unit differs. The agent is among those to restart even so.
    pub(super) are_current: bool,
}

impl OutdatedUnits {
    /// Only then does the upgrade need the other members.
    pub(super) fn restarts_store(&self) -> bool {
        self.restart.iter().any(|unit| unit.name == "kube-store")
    }
}

impl Target {
    /// The settings of a signed order replace those in the API.
    pub(crate) async fn observe(
        host: &impl UpgradeHost,
        old: Settings,
        ordered: Option<Cluster>,
        file: &Configuration,
        patches: Option<&Path>,
        scope: Scope,
    ) -> anyhow::Result<Self> {
        let mut new = Settings {
            bin_dir: host.release_dir(&old.layout)?,
            unfinished: None,
            ..old.clone()
        };
        let local = match scope {
            Scope::Discard => LocalSettings::default(),
            _ => local::load(host, &old)?,
        };
        let shared = match ordered {
            Some(cluster) => cluster,
            None if scope == Scope::Local => local.remove_from(&old.cluster)?,
            None => {
                let mut fetched = host.fetch_cluster(&old).await.context(local::ADVICE)?;
                fetched.fill_missing_documents(&old.cluster);
                fetched
            }
        };
        new.cluster = local.apply_to(&shared)?;
        if scope == Scope::Local {
            (new.bin_dir, new.cluster) = (old.bin_dir.clone(), old.cluster.clone());
        }
        ensure!(
            scope == Scope::Cluster || !new.cluster.agentless,
            "run 'kubeadm upgrade apply' on the control node first"
        );
        if old.cluster.agentless {
            legacy::keep_local_settings(&old, &mut new)?;
        }
        let changes = reconfigure(&old, &mut new, file, patches, scope)?;
        let local = match scope {
            Scope::Local => LocalSettings::between(&shared, &new.cluster),
            _ if local.is_empty() => local,
            _ => local.remaining(&shared.with(file)?, &new.cluster),
        };
        Ok(Self {
            old,
            new,
            changes,
            scope,
            local,
        })
    }

    /// The new settings without those that only this node has.
    pub(super) fn shared(&self) -> anyhow::Result<Settings> {
        Ok(Settings {
            cluster: self.local.remove_from(&self.new.cluster)?,
            ..self.new.clone()
        })
    }

    /// A local change cannot cost the quorum unless it stops a member that is running.
    pub(super) fn needs_healthy_store(&self, outdated: &OutdatedUnits) -> bool {
        self.old.has_store() && (self.scope != Scope::Local || outdated.interrupts_store)
    }

    /// The units whose files or binaries differ from what is running.
    pub(super) fn outdated_units(&self, host: &impl UpgradeHost) -> anyhow::Result<OutdatedUnits> {
        let Self { old, new, .. } = self;
        let (running, mut remove) = (host.running(old)?, host.installed(&old.layout, units::ALL));
        let mut wanted = units::of(new)?;
        // Running add-ons pass the health gate too. One that is down must not block an upgrade; the agent updates it.
        let addons = optional::ALL
            .iter()
            .filter(|addon| running.contains_key(addon.unit) && remove.contains(&addon.unit));
        let of_addons = addons.flat_map(|addon| units::optional::units(new, addon));
        wanted
            .extend(of_addons.filter(|unit| running.contains_key(unit.name) || !remove.contains(&unit.name)));
        remove
            .retain(|name| !units::optional::is_unit(name) && !wanted.iter().any(|unit| unit.name == *name));
        let (mut restart, mut are_current) = (Vec::new(), remove.is_empty());
        for unit in wanted.into_iter().filter(|unit| unit.name != "containerd") {
            // A masked unit's file reads as empty, and is never written.
            let is_mask = |found: &str| found.is_empty() && host.stays_off(old, unit.name);
            let same_files = files_of(new, &unit)?.iter().all(|(path, text)| {
                host.read(path)
                    .is_ok_and(|found| found == *text || is_mask(&found))
            });
            let same_binary = running
                .get(unit.name)
                .is_some_and(|pid| host.replaced_program(*pid).is_none());
            // A unit that is down for another reason must not block a local change.
            let same_binary = same_binary || self.scope == Scope::Local;
            are_current &= same_files && (same_binary || host.stays_off(old, unit.name));
            if !same_files || !same_binary || unit.name == units::AGENT || old.cluster.agentless {
                restart.push(unit);
            }
        }
        let interrupts_store =
            running.contains_key("kube-store") && restart.iter().any(|unit| unit.name == "kube-store");
        Ok(OutdatedUnits {
            restart,
            remove,
            interrupts_store,
            are_current,
        })
    }
}

/// Applies the operator's file and patches to `new`, which has the cluster's stored settings, and checks the result.
/// Returns what changes for the cluster or for this node.
pub(crate) fn reconfigure(
    old: &Settings,
    new: &mut Settings,
    file: &Configuration,
    patches: Option<&Path>,
    scope: Scope,
) -> anyhow::Result<Vec<Change>> {
    let endpoint = &mut new.cluster.config.control_plane_endpoint;
    if endpoint.is_none() && new.cluster.keelson.virtual_ip.is_none() {
        endpoint.clone_from(&old.cluster.config.control_plane_endpoint);
    }
    let stored = new.clone();
    new.cluster = stored.cluster.with(file)?;
    new.cluster.agentless = false;
    stored
        .cluster
        .keelson
        .network
        .check_change(&new.cluster.keelson.network)?;
    if scope == Scope::Local {
        local::refuse_shared_settings(old, new)?;
    }
    if !old.cluster.keelson.network.is_encrypted() {
        crate::host::wireguard::require(&new.cluster)?;
    }
    let held = [&stored, old].map(|settings| settings.cluster.keelson.virtual_ip);
    let added = new
        .cluster
        .keelson
        .virtual_ip
        .filter(|ip| !held.contains(&Some(*ip)));
    if let Some(why) = added.and_then(crate::phase::preflight::other_holder) {
        anyhow::bail!(why);
    }
    if let Some(dir) = patches {
        let cluster = (scope == Scope::Cluster).then_some(&mut new.cluster);
        crate::model::patches::update(&mut new.node.patches, cluster, dir, file.replaces())?;
    }
    units::check(new)?;
    let origin = match scope {
        Scope::Cluster | Scope::Local => Origin::Operator,
        Scope::Node | Scope::Quota | Scope::Discard => Origin::Cluster,
    };
    risks::judge_change(old, new, origin)?;
    crate::phase::paths::check_change(old, new)?;
    let mut all = Vec::from_iter(
        [&stored, old]
            .into_iter()
            .flat_map(|base| crate::render::changes::between(base, new)),
    );
    all.sort_by(|a, b| a.path.cmp(&b.path));
    all.dedup_by(|a, b| a.path == b.path);
    Ok(all)
}
