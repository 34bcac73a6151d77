//! The files that an upgrade replaces, saved on disk so that a rollback also works after a crash.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::certificates::kubeconfig;
use crate::host::services::{self, unit_file};
use crate::host::{hardening, release};
use crate::io::files;
use crate::io::output::say;
use crate::model::layout::Layout;
use crate::model::settings::{Settings, require_address};
use crate::operations::api;
use crate::render::units;

#[derive(Deserialize, Serialize)]
pub struct Journal {
    settings: Settings,
    /// `None`: the file did not exist.
    files: BTreeMap<PathBuf, Option<String>>,
    /// The server in each kubeconfig. The credentials are not saved, as they may be renewed meanwhile.
    servers: BTreeMap<PathBuf, String>,
    running: BTreeMap<String, u32>,
}

/// Whether the file that a process was started from has been overwritten or removed.
pub fn binary_was_replaced(pid: u32) -> bool {
    std::fs::read_link(format!("/proc/{pid}/exe"))
        .is_ok_and(|path| files::name(&path).ends_with(" (deleted)"))
}

impl Journal {
    pub fn load(layout: &Layout) -> anyhow::Result<Option<Self>> {
        let path = layout.rollback();
        Ok(if path.exists() {
            serde_json::from_str(&files::read(&path)?).with_context(|| {
                format!(
                    "{} is damaged: delete it and run the upgrade again",
                    path.display()
                )
            })?
        } else {
            None
        })
    }

    /// Saves the node's current state.
    pub fn begin(settings: &Settings) -> anyhow::Result<Self> {
        let journal = Self::capture(settings)?;
        journal.save()?;
        Ok(journal)
    }

    pub(crate) fn save(&self) -> anyhow::Result<()> {
        files::write_secret(&self.settings.layout.rollback(), &serde_json::to_string(self)?)
    }

    /// The node's current state, in memory only.
    pub(crate) fn capture(settings: &Settings) -> anyhow::Result<Self> {
        let layout = &settings.layout;
        let running = services::running(settings.manager, layout)?;
        let mut journal = Self {
            settings: settings.clone(),
            files: BTreeMap::new(),
            servers: BTreeMap::new(),
            running,
        };
        for path in units::ALL.iter().map(|name| unit_file(layout, name)).chain([
            layout.record(),
            layout.kubelet_config(),
            layout.proxy_config(),
        ]) {
            let text = path.exists().then(|| files::read(&path)).transpose()?;
            journal.files.insert(path, text);
        }
        for path in kubeconfig::identities(settings)
            .iter()
            .map(|identity| layout.conf(identity.file))
            .filter(|path| path.exists())
        {
            let server = keelson_base::kubeconfig::Kubeconfig::load(&path)?.cluster.server;
            journal
                .servers
                .insert(path, server.trim_end_matches('/').to_owned());
        }
        journal.rescue_binaries()?;
        Ok(journal)
    }

    /// A binary that was overwritten in place survives only in its running process; a rollback needs a copy.
    fn rescue_binaries(&mut self) -> anyhow::Result<()> {
        let layout = &self.settings.layout;
        for (unit, pid) in self.running.iter().filter(|(_, pid)| binary_was_replaced(**pid)) {
            let exe = PathBuf::from(format!("/proc/{pid}/exe"));
            let link = std::fs::read_link(&exe)?;
            let program = files::name(&link).trim_end_matches(" (deleted)");
            let copy = layout.releases().join("previous").join(program);
            release::copy_program(&exe, &copy)?;
            if let Some(Some(text)) = self.files.get_mut(&unit_file(layout, unit)) {
                let [from, to] = [self.settings.bin_dir.join(program), copy]
                    .map(|path| format!("ExecStart={}", units::argument(&path.to_string_lossy())));
                *text = text.replace(&from, &to);
            }
        }
        Ok(())
    }

    pub fn commit(&self) -> anyhow::Result<()> {
        files::remove_file(&self.settings.layout.rollback())
    }

    /// Restores the files and restarts every unit that is no longer the process it was. Returns those with their last processes.
    pub(crate) fn restore(&self) -> anyhow::Result<Vec<(&'static str, Option<u32>)>> {
        say("upgrade", "Rolling back");
        let (manager, layout) = (self.settings.manager, &self.settings.layout);
        let existed = |name: &&str| matches!(self.files.get(&unit_file(layout, name)), Some(Some(_)));
        let (mut restart, added): (Vec<&str>, Vec<&str>) = units::ALL.iter().copied().partition(existed);
        services::remove(manager, layout, &added)?;
        for (path, text) in &self.files {
            match text {
                Some(text) if *path == layout.record() => files::write_secret(path, text)?,
                Some(text) => hardening::write_config(&self.settings, path, text)?,
                None => files::remove_file(path)?,
            }
        }
        for (path, server) in &self.servers {
            kubeconfig::update(path, "cluster", &serde_json::json!({"server": server}))?;
        }
        let now = services::running(manager, layout)?;
        restart.retain(|name| !now.contains_key(*name) || now.get(*name) != self.running.get(*name));
        services::restart(manager, layout, &restart)?;
        if self.settings.cluster.agentless {
            // 0.1 does not maintain the NetworkPolicy table, which would keep new pods blocked. It may not exist.
            _ = crate::io::process::output(std::process::Command::new("nft").args([
                "delete",
                "table",
                "inet",
                "keelson-policy",
            ]));
        }
        Ok(restart
            .into_iter()
            .map(|name| (name, now.get(name).copied()))
            .collect())
    }

    /// Restores the node and waits until it works again, which it cannot without its address.
    pub async fn roll_back(&self) -> anyhow::Result<()> {
        let restarted = self.restore()?;
        if require_address(&self.settings).is_err() {
            return self.commit();
        }
        api::retry(self.settings.node.timeouts.control_plane(), async || {
            let after = services::running(self.settings.manager, &self.settings.layout)?;
            for (name, before) in restarted
                .iter()
                .filter(|(name, _)| self.running.contains_key(*name))
            {
                anyhow::ensure!(
                    after.get(*name).is_some_and(|pid| Some(*pid) != *before),
                    "{name} is not running"
                );
            }
            Ok(())
        })
        .await?;
        if self.settings.node.control_plane && self.running.contains_key("kube-apiserver") {
            api::wait_ready(&self.settings).await?;
        }
        self.commit()
    }
}
