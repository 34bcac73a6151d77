//! The plan and the steps of a node's upgrade.
//!
//! Everything that changes how the node or the cluster works comes before the commit, and has an undo. The previous
//! release reads the journal when it rolls an order back, so a new effect joins an existing [`Step`].

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::data_trial;
use super::host::UpgradeHost;
use super::snapshot::Snapshot;
use super::target::{OutdatedUnits, Scope, Target};
use crate::engine::{Journal, Plan, Procedure, Resume};
use crate::model::layout::Layout;
use crate::model::settings::{AddressLost, Settings};
use crate::operations::upload_undo::{self, UploadUndo};
use crate::render::{dns_pods, units};

pub(crate) struct Upgrade<'a, H: UpgradeHost> {
    layout: &'a Layout,
    /// A rollback needs none.
    target: Option<&'a Target>,
    /// How long each unit has to become healthy.
    limit: Duration,
    force: bool,
    /// Whether a rollback waits until the node works again.
    waits: bool,
    outdated: OutdatedUnits,
    gate: Option<H::Gate<'a>>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) enum Step {
    BackUp,
    SaveSnapshot,
    RestoreSnapshot,
    Prepare,
    Restart(String),
    RestartFullStore,
    ConfirmStable,
    Upload,
    Commit,
    CompleteLayout,
    Remove(String),
    PruneReleases,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BackUp => write!(f, "check the store's members and take a backup"),
            Self::SaveSnapshot => write!(f, "save the node's files for a rollback"),
            Self::RestoreSnapshot => write!(f, "put the node's previous files back"),
            Self::Prepare => write!(f, "update credentials and add-ons"),
            Self::Restart(unit) => write!(f, "restart {unit}"),
            Self::RestartFullStore => write!(f, "restart kube-store with the new quota"),
            Self::ConfirmStable => write!(f, "check that the node stays healthy"),
            Self::Upload => write!(f, "upload the cluster's configuration"),
            Self::Commit => write!(f, "keep the new settings; after this there is no rollback"),
            Self::CompleteLayout => write!(f, "create missing directories and links"),
            Self::Remove(unit) => write!(f, "remove {unit}"),
            Self::PruneReleases => write!(f, "delete all releases but this one and the previous one"),
        }
    }
}

impl<'a, H: UpgradeHost> Upgrade<'a, H> {
    pub(crate) fn to(target: &'a Target, limit: Duration, force: bool) -> Self {
        Self {
            target: Some(target),
            limit,
            force,
            ..Self::unfinished(&target.old.layout, true)
        }
    }

    /// Whichever upgrade the node has begun, for a rollback.
    pub(crate) fn unfinished(layout: &'a Layout, waits: bool) -> Self {
        Self {
            layout,
            target: None,
            limit: Duration::ZERO,
            force: false,
            waits,
            outdated: OutdatedUnits::default(),
            gate: None,
        }
    }

    fn target(&self) -> Result<&'a Target> {
        self.target.context("the upgrade has no target")
    }

    fn gate(&mut self) -> Result<&mut H::Gate<'a>> {
        self.gate.as_mut().context("the upgrade has not been prepared")
    }

    /// Restarting a store member while another is down could cost the quorum.
    fn back_up(&self, host: &H) -> Result<()> {
        let old = &self.target()?.old;
        let voters = if self.outdated.restarts_store() {
            host.require_healthy_voters(old)
        } else {
            Ok(())
        };
        match voters.and_then(|()| host.back_up(old)) {
            Ok(path) => host.say(Self::NAME, format!("Saved a backup to {}", path.display())),
            Err(error) if self.force => host.warn(format!("{error:#}")),
            Err(error) => {
                return Err(error.context(
                    "nothing was changed; repair that, or run 'kubeadm upgrade apply' or 'kubeadm upgrade node' on \
                     this node with --force, which takes no backup and may interrupt the API",
                ));
            }
        }
        Ok(())
    }

    async fn restart(&mut self, host: &H, name: &str) -> Result<()> {
        let unit = self.outdated.restart.iter().find(|unit| unit.name == name);
        let unit = unit.with_context(|| format!("this node has no unit {name}"))?;
        if unit.name == data_trial::SERVER {
            self.keep_new_keys(host)?;
        }
        host.install(&self.target()?.new, unit)?;
        if unit.name == units::AGENT {
            // The agent takes its settings from the node's record.
            self.record(host)?;
            host.remove_dropped_names(self.target()?)?;
        }
        let (name, target) = (unit.name, self.target()?);
        if target.scope == Scope::Local && host.restart_if_cut_off(&target.new, name).await? {
            return Ok(());
        }
        host.restart(self.gate()?, name).await
    }

    /// A rollback must not return to keys that cannot read what the API server is about to write.
    fn keep_new_keys(&self, host: &H) -> Result<()> {
        let target = self.target()?;
        let Some(kept) = data_trial::with_lasting_keys(&target.old, &target.new) else {
            return Ok(());
        };
        let mut snapshot = Snapshot::load(host, self.layout)?.context("the saved files are missing")?;
        snapshot.keep(host, kept, data_trial::SERVER)?;
        snapshot.save(host)
    }

    fn record(&self, host: &H) -> Result<()> {
        let target = self.target()?;
        super::local::save(host, target)?;
        host.save_settings(&target.new)
    }

    async fn prepare(&mut self, host: &H) -> Result<()> {
        let target = self.target()?;
        if target.scope == Scope::Cluster {
            let stored = host.read_documents(&target.old).await?;
            UploadUndo::new(stored, &target.old, &target.shared()?)?.save(host, self.layout)?;
        }
        host.prepare_upgrade(target, &self.outdated.restart).await?;
        self.gate = Some(host.open_gate(target, self.limit).await);
        host.retarget_kubeconfigs(&target.new)
    }

    /// Only the node's own files must return at once. The agent finishes what needs the API.
    async fn restore(&self, host: &H) -> Result<()> {
        let Some(snapshot) = Snapshot::load(host, self.layout)? else {
            return Ok(());
        };
        let old = snapshot.settings();
        let recorded = || serde_json::from_str::<Settings>(&host.read(&self.layout.record()).ok()?).ok();
        let tried = self.target.map(|target| target.new.clone()).or_else(recorded);
        if let Err(error) = host.restore_names(tried.as_ref().unwrap_or(old), old) {
            host.warn(format!("{error:#}"));
        }
        snapshot.restore(host, self.waits).await?;
        if self.waits
            && let Err(error) = Box::pin(upload_undo::undo(host, old)).await
        {
            host.warn(format!("{error:#}; keelson-agent on this node tries again"));
        }
        Ok(())
    }
}

impl<H: UpgradeHost> Procedure<H> for Upgrade<'_, H> {
    const NAME: &'static str = "upgrade";
    const RESUME: Resume = Resume::RollBack;
    const BACK: Option<&'static str> = Some("kubeadm upgrade rollback");

    type Facts = OutdatedUnits;
    type Step = Step;

    fn command(&self) -> String {
        match self.target.map(|target| target.scope) {
            Some(Scope::Cluster | Scope::Quota) => "kubeadm upgrade apply",
            Some(Scope::Node | Scope::Local | Scope::Discard) => "kubeadm upgrade node",
            None => "kubeadm upgrade rollback",
        }
        .to_owned()
    }

    async fn observe(&mut self, host: &H) -> Result<OutdatedUnits> {
        let address = self.target()?.old.node.address;
        ensure!(host.has_address(address), AddressLost(address));
        self.outdated = self.target()?.outdated_units(host)?;
        Ok(self.outdated.clone())
    }

    fn plan(&self, outdated: &OutdatedUnits) -> Result<Plan<Step>> {
        let (target, mut plan) = (self.target()?, Plan::new());
        plan.then(Step::SaveSnapshot).undo(Step::RestoreSnapshot);
        if target.scope == Scope::Quota {
            plan.then(Step::RestartFullStore);
            plan.then(Step::Commit);
            return Ok(plan);
        }
        if target.needs_healthy_store(outdated) {
            plan.prepare(Step::BackUp);
        }
        plan.then(Step::Prepare);
        for unit in outdated.restart.iter().filter(|unit| unit.name != units::AGENT) {
            plan.then(Step::Restart(unit.name.to_owned()));
        }
        plan.then(Step::CompleteLayout);
        plan.then(Step::Restart(units::AGENT.to_owned()));
        plan.then(Step::ConfirmStable);
        if target.scope == Scope::Cluster {
            plan.then(Step::Upload);
            // The DNS pods follow the ConfigMaps.
            if dns_pods::apply_to(&target.new.cluster) && !target.changes.is_empty() {
                plan.then(Step::ConfirmStable);
            }
        }
        // The gate does not judge a removal, because the operator may install the add-on's replacement afterwards.
        for name in &outdated.remove {
            plan.then(Step::Remove((*name).to_owned()));
        }
        if !outdated.remove.is_empty() {
            // The agent would otherwise report the checks that passed with the removed add-on as failed.
            plan.then(Step::Restart(units::AGENT.to_owned()));
        }
        plan.then(Step::Commit);
        plan.point_of_no_return();
        if target.old.bin_dir != target.new.bin_dir {
            plan.then(Step::PruneReleases);
        }
        Ok(plan)
    }

    async fn apply(&mut self, host: &H, step: &Step) -> Result<()> {
        match step {
            Step::BackUp => self.back_up(host),
            Step::SaveSnapshot => Snapshot::capture(host, &self.target()?.old)?.save(host),
            Step::RestoreSnapshot => self.restore(host).await,
            Step::Prepare => self.prepare(host).await,
            Step::Restart(name) => self.restart(host, name).await,
            Step::RestartFullStore => {
                let restarted = host.restart_full_store(&self.target()?.new, self.limit).await;
                restarted.context("the store does not start with the new quota")
            }
            Step::ConfirmStable => host.confirm_stable(self.gate()?).await,
            Step::Upload => host.upload_cluster(&self.target()?.shared()?).await,
            Step::Commit => {
                // The upload has removed the list of local settings.
                self.record(host)?;
                host.remove(&self.layout.rollback())?;
                if self.target()?.scope == Scope::Cluster {
                    // The upgrade has succeeded even if this fails. The agent then removes the file.
                    _ = host.remove(&upload_undo::path(self.layout));
                }
                Ok(())
            }
            Step::CompleteLayout => host.complete_layout(&self.target()?.new),
            Step::Remove(name) => {
                host.remove_units(&self.target()?.new, &[name])?;
                host.clean_up_after(&self.target()?.new, name)
            }
            Step::PruneReleases => host.prune_releases(self.target()?),
        }
    }

    /// An earlier release leaves only the snapshot, and removes only that when it rolls back.
    fn migrate(&self, host: &H, journal: &mut Option<Journal<Step>>) -> Result<()> {
        if host.exists(&self.layout.rollback()) {
            let journal = journal.get_or_insert_with(|| Journal::new(self.command()));
            (journal.undo, journal.is_committed) = (vec![Step::RestoreSnapshot], false);
        } else if let Some(journal) = journal {
            journal.undo.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("upgrade");
    }
}
