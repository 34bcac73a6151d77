//! `kubeadm upgrade`: moves one node to this kubeadm's binaries and the cluster's current configuration.
//!
//! Units restart one at a time, each behind a health gate. If one fails, the previous files and binaries come back.

pub(crate) mod data_trial;
pub(super) mod gate;
pub(crate) mod host;
pub(crate) mod local;
pub(crate) mod procedure;
pub(crate) mod quota;
pub(super) mod snapshot;
pub(crate) mod target;
mod unchanged;

use std::time::Duration;

use anyhow::Context;

use self::data_trial::Mode;
use self::host::UpgradeHost;
use self::procedure::Upgrade;
pub(crate) use self::target::reconfigure;
use self::target::{OutdatedUnits, Scope, Target};
use crate::engine::Engine;
use crate::io::output::{say, warn};
use crate::model::changes;
use crate::model::cluster::Cluster;
use crate::model::configuration::Configuration;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::machine::Machine;
use crate::operations::rollout::turn;
use crate::operations::{compression, upload_undo};

/// A node's settings before and after, and how they differ.
pub struct Plan {
    target: Target,
    outdated: OutdatedUnits,
}

impl Plan {
    /// Reads the cluster's configuration and compares the node with it. Changes nothing.
    /// The settings of a signed order replace those in the API.
    pub(crate) async fn with_cluster(
        old: Settings,
        ordered: Option<Cluster>,
        file: &Configuration,
        patches: Option<&std::path::Path>,
        scope: Scope,
    ) -> anyhow::Result<Self> {
        crate::model::adoption::require_finished(&old.layout)?;
        let target = Target::observe(&Machine, old, ordered, file, patches, scope).await?;
        let outdated = target.outdated_units(&Machine)?;
        Ok(Self { target, outdated })
    }

    pub fn print(&self) {
        say(
            "upgrade",
            format!(
                "Target: {} from {}",
                keelson_base::version::FULL,
                self.target.new.bin_dir.display()
            ),
        );
        say("upgrade", changes::describe(&self.target.changes));
        let local = self.target.local.names().join(", ");
        if !local.is_empty() {
            say(
                "upgrade",
                format!("Local settings, which only this node has: {local}"),
            );
        }
        let restart: Vec<_> = self.outdated.restart.iter().map(|unit| unit.name).collect();
        for (what, names) in [("restart", &restart), ("remove", &self.outdated.remove)] {
            let names = if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            };
            say(
                "upgrade",
                format!("Units to {what} on {}: {names}", self.target.new.node.name),
            );
        }
    }

    /// Restarting a store member while another is down could cost the quorum.
    pub fn check_health(&self) -> anyhow::Result<()> {
        if self.target.needs_healthy_store(&self.outdated) && self.outdated.restarts_store() {
            Machine.require_healthy_voters(&self.target.old)
        } else {
            Ok(())
        }
    }

    /// Has each component whose settings change check them, beside the running one.
    pub(crate) fn try_settings(&self) -> anyhow::Result<()> {
        crate::phase::trial::require_start(&self.target.old, &self.target.new)
    }

    /// Tries the API server's settings on the stored data and on the credentials in use.
    pub(crate) async fn try_on_data(&self, force: bool) -> anyhow::Result<()> {
        let mode = if force { Mode::Forced } else { Mode::Strict };
        Box::pin(data_trial::require_safe(&self.target.old, &self.target.new, mode)).await
    }

    /// Carries the plan out; `limit` is how long each unit has to become healthy.
    pub async fn apply(&self, limit: Duration, force: bool) -> anyhow::Result<()> {
        match self.try_settings() {
            Err(error) if force => warn(format!("{error:#}")),
            tried => tried.context("nothing was changed")?,
        }
        self.try_on_data(force).await.context("nothing was changed")?;
        let _turn = turn::take_for(&self.target.old, self.outdated.restarts_store()).await?;
        let engine = Engine::without_lock(&Machine, &self.target.old.layout, false);
        engine.run(&mut Upgrade::to(&self.target, limit, force)).await?;
        if self.target.scope == Scope::Local {
            let line = "SUCCESS! Only this node has changed. To change all nodes, run 'kubeadm upgrade cluster' with \
                the same file";
            say("upgrade", line);
            return Ok(());
        }
        compression::enable_after_upgrade(&self.target.new).await;
        say(
            "upgrade",
            format!(
                "SUCCESS! Node {} runs {}",
                self.target.new.node.name,
                keelson_base::version::FULL
            ),
        );
        Ok(())
    }

    /// Prints the steps of [`Plan::apply`].
    pub(crate) async fn dry_run(&self) -> anyhow::Result<()> {
        let engine = Engine::without_lock(&Machine, &self.target.old.layout, true);
        engine
            .run(&mut Upgrade::to(&self.target, Duration::ZERO, false))
            .await?;
        self.try_settings()?;
        self.try_on_data(false).await?;
        self.check_health()
    }
}

/// Undoes an upgrade that was interrupted. Returns whether there was one.
pub async fn roll_back(layout: &Layout) -> anyhow::Result<bool> {
    undo(layout, true).await
}

/// As [`roll_back`], before a change of this node alone. A node without its API may need that change to start.
pub(crate) async fn roll_back_for_local_change(settings: &Settings) -> anyhow::Result<bool> {
    let waits = !settings.layout.rollback().exists() || local::is_api_ready(settings).await;
    undo(&settings.layout, waits).await
}

async fn undo(layout: &Layout, waits: bool) -> anyhow::Result<bool> {
    let _turn = match Settings::load(layout) {
        Ok(Some(settings)) if layout.rollback().exists() => turn::take(&settings).await?,
        _ => None,
    };
    // The next upgrade must not start from settings that an earlier one has rejected.
    if waits && let Err(error) = Box::pin(upload_undo::finish(&Machine, layout)).await {
        warn(format!("{error:#}"));
    }
    Engine::without_lock(&Machine, layout, false)
        .roll_back(&mut Upgrade::unfinished(layout, waits))
        .await
}

/// Takes the node's lock for a repair, and first undoes an unfinished upgrade, whose rollback would undo the repair.
/// It does not wait for the components, which may need the repair to start.
pub(crate) async fn lock_for_repair<'a, H: UpgradeHost>(
    host: &'a H,
    layout: &Layout,
    dry_run: bool,
) -> anyhow::Result<Engine<'a, H>> {
    crate::model::adoption::require_finished(layout)?;
    let engine = Engine::lock(host, layout, dry_run)?;
    if engine.roll_back(&mut Upgrade::unfinished(layout, false)).await? {
        let line = "an upgrade of this node has not finished: a repair first rolls it back, so run it again afterwards";
        host.warn(line.to_owned());
    }
    Ok(engine)
}
