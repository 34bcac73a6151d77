//! The files that an upgrade replaces, saved on disk so that a rollback also works after a crash.
//!
//! The previous release's agent and kubeadm read this file during an upgrade, so its path and format are fixed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::host::UpgradeHost;
use crate::certificates::kubeconfig;
use crate::engine::UnitAction;
use crate::host::services::unit_file;
use crate::model::layout::Layout;
use crate::model::local_settings::{self, LocalSettings};
use crate::model::settings::Settings;
use crate::operations::firewall;
use crate::render::units;

#[derive(Deserialize, Serialize)]
pub(crate) struct Snapshot {
    settings: Settings,
    /// `None`: the file did not exist.
    files: BTreeMap<PathBuf, Option<String>>,
    /// The server in each kubeconfig. The credentials are not saved, as they may be renewed meanwhile.
    servers: BTreeMap<PathBuf, String>,
    running: BTreeMap<String, u32>,
}

impl Snapshot {
    pub(super) fn load(host: &impl UpgradeHost, layout: &Layout) -> Result<Option<Self>> {
        let path = layout.rollback();
        if !host.exists(&path) {
            return Ok(None);
        }
        serde_json::from_str(&host.read(&path)?).with_context(|| {
            format!(
                "{} is damaged: delete it and run the upgrade again",
                path.display()
            )
        })
    }

    /// The node's settings before the upgrade.
    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn save(&self, host: &impl UpgradeHost) -> Result<()> {
        host.write_secret(&self.settings.layout.rollback(), &serde_json::to_string(self)?)
    }

    /// Makes a rollback return to other settings of one unit, which become local settings.
    pub(super) fn keep(&mut self, host: &impl UpgradeHost, kept: Settings, name: &str) -> Result<()> {
        let shared = super::local::load(host, &self.settings)?.remove_from(&self.settings.cluster)?;
        let local = LocalSettings::between(&shared, &kept.cluster);
        let unit = units::of(&kept)?.into_iter().find(|unit| unit.name == name);
        let unit = unit.with_context(|| format!("this node has no unit {name}"))?;
        let layout = &kept.layout;
        self.files.extend([
            (unit_file(layout, name), Some(units::render(&unit))),
            (layout.record(), Some(serde_json::to_string_pretty(&kept)?)),
            (
                local_settings::path(layout),
                Some(serde_json::to_string_pretty(&local)?),
            ),
        ]);
        self.settings = kept;
        Ok(())
    }

    pub(crate) fn capture(host: &impl UpgradeHost, settings: &Settings) -> Result<Self> {
        let layout = &settings.layout;
        let mut snapshot = Self {
            settings: settings.clone(),
            files: BTreeMap::new(),
            servers: BTreeMap::new(),
            running: host.running(settings)?,
        };
        let others = [
            layout.record(),
            layout.kubelet_config(),
            layout.proxy_config(),
            local_settings::path(layout),
            // An earlier release removes the rules that it does not know, which must not look like an operator's work.
            firewall::admitted_file(layout),
        ];
        for path in units::ALL
            .iter()
            .map(|name| unit_file(layout, name))
            .chain(others)
        {
            let text = host.exists(&path).then(|| host.read(&path)).transpose()?;
            snapshot.files.insert(path, text);
        }
        for identity in kubeconfig::identities(settings) {
            let path = layout.conf(identity.file);
            if host.exists(&path) {
                snapshot.servers.insert(path.clone(), host.server_of(&path)?);
            }
        }
        snapshot.rescue_binaries(host)?;
        Ok(snapshot)
    }

    /// A binary that was overwritten in place survives only in its running process; a rollback needs a copy.
    fn rescue_binaries(&mut self, host: &impl UpgradeHost) -> Result<()> {
        let layout = &self.settings.layout;
        for (unit, pid) in &self.running {
            let Some(program) = host.replaced_program(*pid) else {
                continue;
            };
            let copy = layout.releases().join("previous").join(&program);
            host.copy_program(*pid, &copy)?;
            if let Some(Some(text)) = self.files.get_mut(&unit_file(layout, unit)) {
                let [from, to] = [self.settings.bin_dir.join(program), copy]
                    .map(|path| format!("ExecStart={}", units::argument(&path.to_string_lossy())));
                *text = text.replace(&from, &to);
            }
        }
        Ok(())
    }

    /// Restores the files and restarts every unit that is no longer the process it was.
    pub(super) async fn restore(&self, host: &impl UpgradeHost, waits: bool) -> Result<()> {
        let (settings, layout) = (&self.settings, &self.settings.layout);
        let existed = |name: &&str| matches!(self.files.get(&unit_file(layout, name)), Some(Some(_)));
        let (mut restart, added): (Vec<&str>, Vec<&str>) = units::ALL.iter().copied().partition(existed);
        host.remove_units(settings, &added)?;
        for (path, text) in &self.files {
            match text {
                Some(text) if *path == layout.record() || *path == local_settings::path(layout) => {
                    host.write_secret(path, text)?
                }
                Some(text) if *path == firewall::admitted_file(layout) => {
                    firewall::restore_admitted(host, layout, text)?;
                }
                Some(text) => host.write_config(settings, path, text)?,
                None => host.remove(path)?,
            }
        }
        for (path, server) in &self.servers {
            host.set_server(path, server)?;
        }
        let before = host.running(settings)?;
        restart.retain(|name| !before.contains_key(*name) || before.get(*name) != self.running.get(*name));
        host.control(settings, UnitAction::Restart, &restart)?;
        if settings.cluster.agentless {
            // 0.1 does not maintain the table, which would keep new pods blocked.
            host.delete_policy_table();
        }
        // The node cannot work without its address.
        if waits && host.has_address(settings.node.address) {
            self.wait(host, &restart, &before).await?;
        }
        host.remove(&layout.rollback())
    }

    /// Waits until the restarted units that ran before the upgrade have new processes.
    async fn wait(
        &self,
        host: &impl UpgradeHost,
        restarted: &[&str],
        before: &BTreeMap<String, u32>,
    ) -> Result<()> {
        let (settings, began) = (&self.settings, Instant::now());
        let can_work = host.retry(settings.node.timeouts.control_plane(), async || {
            // Waiting would only keep the repair from taking the node's lock.
            if host.is_store_damaged(&settings.layout, began) {
                return Ok(false);
            }
            let after = host.running(settings)?;
            for name in restarted.iter().filter(|name| self.running.contains_key(**name)) {
                ensure!(
                    after.contains_key(*name) && after.get(*name) != before.get(*name),
                    "{name} is not running"
                );
            }
            Ok(true)
        });
        if !can_work.await? {
            host.warn(
                "the previous files are back, but the store cannot use its data: run 'kubeadm repair member'"
                    .to_owned(),
            );
        } else if settings.node.control_plane && self.running.contains_key("kube-apiserver") {
            host.wait_for_api(settings).await?;
        }
        Ok(())
    }
}
