//! The effects of upgrades on a simulated machine. A unit is healthy there if it runs and its store has a leader.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use super::host::SimHost;
use super::machine::key;
use super::rollbacks::UNRESOLVED_SUFFIX;
use crate::commands::upgrade::host::UpgradeHost;
use crate::commands::upgrade::target::Target;
use crate::engine::{Host, UnitAction};
use crate::host::services::unit_file;
use crate::host::store_client::Store;
use crate::model::cluster::Cluster;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::phase::services::files_of;
use crate::render::units::Unit;

impl UpgradeHost for SimHost<'_> {
    type Gate<'a> = &'a Settings;

    async fn open_gate<'a>(&self, target: &'a Target, _: Duration) -> Self::Gate<'a> {
        &target.new
    }

    async fn restart(&self, gate: &mut Self::Gate<'_>, unit: &'static str) -> Result<()> {
        if self.machine().is_held(unit) {
            return Ok(());
        }
        self.say("upgrade", format!("Restarting {unit}"));
        self.change(|world| {
            // The quorum must also hold between the old process and the new one.
            let voters = world.voters(world.store_id);
            let machine = &mut world.machines[self.node];
            machine.stop(unit);
            machine.enabled.insert(unit.to_owned());
            machine.starting.insert(unit.to_owned());
            world.check_quorum(voters);
            Ok(())
        })?;
        ensure!(
            self.machine().running.contains_key(unit) && self.has_address(gate.node.address),
            "{unit} is not healthy"
        );
        match unit {
            "kube-store" => self.members(&Store::of(gate)).map(drop),
            "kube-apiserver" => self.wait_for_api(gate).await,
            _ => Ok(()),
        }
    }

    async fn restart_if_cut_off(&self, _: &Settings, _: &str) -> Result<bool> {
        Ok(false)
    }

    fn stays_off(&self, _: &Settings, unit: &str) -> bool {
        self.machine().is_held(unit)
    }

    async fn confirm_stable(&self, gate: &Self::Gate<'_>) -> Result<()> {
        let endpoint = gate.endpoint();
        ensure!(
            !endpoint.ends_with(UNRESOLVED_SUFFIX),
            "the API does not answer at {endpoint}"
        );
        self.change(|_| Ok(()))
    }

    async fn restart_full_store(&self, _: &Settings, _: Duration) -> Result<()> {
        bail!("the simulated store has no quota")
    }

    fn is_store_damaged(&self, _: &Layout, _: Instant) -> bool {
        // Simulated programs report no fatal cause, like those before 0.4.
        false
    }

    fn release_dir(&self, layout: &Layout) -> Result<PathBuf> {
        Ok(layout.releases().join(&self.world.borrow().release))
    }

    async fn fetch_cluster(&self, _: &Settings) -> Result<Cluster> {
        let world = self.world.borrow();
        world.stores[&world.any_api()?].cluster()
    }

    async fn upload_cluster(&self, settings: &Settings) -> Result<()> {
        self.write_to_api(|data| data.upload(settings))?;
        let stored = self.fetch_cluster(settings).await?;
        self.world.borrow_mut().check_settings(&stored);
        Ok(())
    }

    fn require_healthy_voters(&self, settings: &Settings) -> Result<()> {
        let world = self.world.borrow();
        let (up, all) = world.voters(world.reach(self.node, &Store::of(settings))?);
        ensure!(up == all, "a store member is not healthy");
        Ok(())
    }

    fn back_up(&self, _: &Settings) -> Result<PathBuf> {
        self.change(|world| Ok(world.back_up(self.node, true)?.0))
    }

    async fn prepare_upgrade(&self, _: &Target, _: &[Unit]) -> Result<()> {
        self.change(|world| world.any_api().map(drop))
    }

    fn install(&self, settings: &Settings, unit: &Unit) -> Result<()> {
        self.write(&settings.bin_dir.join("kubeadm"), "", 0o755)?;
        files_of(settings, unit)?
            .iter()
            .try_for_each(|(path, text)| self.write_config(settings, path, text))
    }

    fn remove_units(&self, settings: &Settings, names: &[&str]) -> Result<()> {
        self.control(settings, UnitAction::Stop, names)?;
        self.installed(&settings.layout, names)
            .iter()
            .try_for_each(|name| self.remove(&unit_file(&settings.layout, name)))
    }

    fn clean_up_after(&self, _: &Settings, _: &str) -> Result<()> {
        self.change(|_| Ok(()))
    }

    fn complete_layout(&self, settings: &Settings) -> Result<()> {
        self.create_dirs(&settings.layout.manifests())
    }

    fn prune_releases(&self, target: &Target) -> Result<()> {
        self.change_machine(|machine| {
            for path in machine.below(&target.new.layout.releases()) {
                if !path.starts_with(&target.old.bin_dir) && !path.starts_with(&target.new.bin_dir) {
                    machine.files.remove(key(&path));
                }
            }
        })
    }

    fn remove_dropped_names(&self, _: &Target) -> Result<()> {
        Ok(())
    }

    fn restore_names(&self, _: &Settings, _: &Settings) -> Result<()> {
        Ok(())
    }

    fn server_of(&self, kubeconfig: &Path) -> Result<String> {
        self.read(kubeconfig)
    }

    fn replaced_program(&self, _: u32) -> Option<String> {
        None
    }

    fn copy_program(&self, _: u32, to: &Path) -> Result<()> {
        self.write(to, "", 0o755)
    }

    fn delete_policy_table(&self) {}
}
