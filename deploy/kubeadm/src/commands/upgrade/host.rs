//! The effects that only upgrades need, and their implementation on the real machine.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::gate::Gate;
use super::target::{Scope, Target};
use crate::certificates::pki;
use crate::commands::{init, reset};
use crate::host::store_client::Store;
use crate::host::{certs, plugin_link, release, services};
use crate::io::{files, process};
use crate::model::addons::optional::{INGRESS, INGRESS_CONTROLLER, INGRESS_PROXY};
use crate::model::cluster::Cluster;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::addons::{credentials, objects};
use crate::operations::machine::Machine;
use crate::operations::upload_undo::DocumentHost;
use crate::operations::{api, backup, cluster, encryption, identity};
use crate::phase::{self, Run};
use crate::render::units::Unit;

pub(crate) trait UpgradeHost: DocumentHost {
    type Gate<'a>;

    /// Notes what works under the old settings.
    async fn open_gate<'a>(&self, target: &'a Target, limit: Duration) -> Self::Gate<'a>;
    /// Restarts a unit and waits until it is healthy.
    async fn restart(&self, gate: &mut Self::Gate<'_>, unit: &'static str) -> Result<()>;
    /// Restarts a unit without the gate if what it depends on is down. Returns whether it did.
    async fn restart_if_cut_off(&self, settings: &Settings, unit: &str) -> Result<bool>;
    /// Whether the operator keeps a stopped unit off.
    fn stays_off(&self, settings: &Settings, unit: &str) -> bool;
    async fn confirm_stable(&self, gate: &Self::Gate<'_>) -> Result<()>;
    /// Restarts a member that cannot be healthy yet, because the store is at its quota.
    async fn restart_full_store(&self, settings: &Settings, limit: Duration) -> Result<()>;
    /// Whether the store has refused its data since `began`.
    fn is_store_damaged(&self, layout: &Layout, began: Instant) -> bool;
    /// Where this kubeadm's binaries are installed.
    fn release_dir(&self, layout: &Layout) -> Result<PathBuf>;
    async fn fetch_cluster(&self, settings: &Settings) -> Result<Cluster>;
    async fn upload_cluster(&self, settings: &Settings) -> Result<()>;
    fn require_healthy_voters(&self, settings: &Settings) -> Result<()>;
    fn back_up(&self, settings: &Settings) -> Result<PathBuf>;
    /// Updates the credentials and objects that the new units need. The old units work with them too.
    async fn prepare_upgrade(&self, target: &Target, restart: &[Unit]) -> Result<()>;
    fn install(&self, settings: &Settings, unit: &Unit) -> Result<()>;
    fn remove_units(&self, settings: &Settings, names: &[&str]) -> Result<()>;
    /// Removes the rules and routes of a removed unit.
    fn clean_up_after(&self, settings: &Settings, unit: &str) -> Result<()>;
    /// Creates the directories and links that earlier releases lacked.
    fn complete_layout(&self, settings: &Settings) -> Result<()>;
    fn prune_releases(&self, target: &Target) -> Result<()>;
    /// Takes the SANs that the settings have lost out of the certificates.
    fn remove_dropped_names(&self, target: &Target) -> Result<()>;
    /// Gives the certificates the SANs of the old settings again, in place of those of the tried ones.
    fn restore_names(&self, tried: &Settings, old: &Settings) -> Result<()>;
    fn server_of(&self, kubeconfig: &Path) -> Result<String>;
    /// The name of a process's program, if its file has been overwritten or removed.
    fn replaced_program(&self, pid: u32) -> Option<String>;
    fn copy_program(&self, pid: u32, to: &Path) -> Result<()>;
    /// Deletes the NetworkPolicy table if it exists.
    fn delete_policy_table(&self);
}

impl UpgradeHost for Machine {
    type Gate<'a> = Gate<'a>;

    async fn open_gate<'a>(&self, target: &'a Target, limit: Duration) -> Self::Gate<'a> {
        let gate = Gate::new(&target.new, limit).with_checks_under(&target.old).await;
        let mut gate = gate.with_addresses_after(&target.old);
        let is_first = matches!(target.scope, Scope::Cluster | Scope::Local);
        if is_first && target.old.node.control_plane && !target.changes.is_empty() {
            gate = Box::pin(gate.watching_nodes_after(&target.old)).await;
        }
        if is_first {
            gate.leading_after(&target.old)
        } else {
            gate
        }
    }

    async fn restart(&self, gate: &mut Self::Gate<'_>, unit: &'static str) -> Result<()> {
        gate.restart(unit).await
    }

    async fn restart_if_cut_off(&self, settings: &Settings, unit: &str) -> Result<bool> {
        super::local::restart_if_cut_off(settings, unit).await
    }

    fn stays_off(&self, settings: &Settings, unit: &str) -> bool {
        crate::host::unit_holds::stays_off(settings.manager, &settings.layout, unit)
    }

    async fn confirm_stable(&self, gate: &Self::Gate<'_>) -> Result<()> {
        gate.confirm_stable().await
    }

    async fn restart_full_store(&self, settings: &Settings, limit: Duration) -> Result<()> {
        super::quota::restart_store(settings, limit).await
    }

    fn is_store_damaged(&self, layout: &Layout, began: Instant) -> bool {
        services::store_damage(layout, began).is_some()
    }

    fn release_dir(&self, layout: &Layout) -> Result<PathBuf> {
        release::directory(layout)
    }

    async fn fetch_cluster(&self, settings: &Settings) -> Result<Cluster> {
        let client = connect(settings).await?;
        api::retry(Duration::from_secs(15), async || Cluster::fetch(&client).await).await
    }

    async fn upload_cluster(&self, settings: &Settings) -> Result<()> {
        let uploads = phase::select(
            init::PHASES,
            &["upload-config", "bootstrap-token"].map(str::to_owned),
            &[],
        )?;
        Run::new(settings.clone(), phase::Options::default())
            .execute(&uploads)
            .await
    }

    fn require_healthy_voters(&self, settings: &Settings) -> Result<()> {
        Store::of(settings).voters()?.require_healthy()
    }

    fn back_up(&self, settings: &Settings) -> Result<PathBuf> {
        backup::take_and_prune(settings, "upgrade")
    }

    async fn prepare_upgrade(&self, target: &Target, restart: &[Unit]) -> Result<()> {
        if target.scope == Scope::Local {
            return super::local::prepare(&target.new);
        }
        certs::convert_keys(&target.old)?;
        if target.old.node.control_plane {
            identity::establish(&target.old).await?;
        }
        let (new, client) = (&target.new, connect(&target.old).await?);
        cluster::record_control_nodes(&client, new).await?;
        crate::operations::firewall::prepare_for(new, &[]);
        if new.node.control_plane {
            // Without a key, so that the previous version can still read everything.
            encryption::ensure_file(new, false)?;
            crate::operations::rights::reduce(&client, new).await?;
            if !new.node.external_ca {
                pki::leaves(new)?
                    .iter()
                    .try_for_each(|leaf| certs::add_missing_names(new, leaf))?;
                // The key must exist when the unit starts, which hands it to the add-on's user.
                if restart.iter().any(|unit| unit.name == INGRESS.unit) {
                    certs::ensure_serving(new, &INGRESS.serving_leaf(new)?)?;
                    if services::present(&new.layout, &[INGRESS_CONTROLLER]).is_empty() {
                        INGRESS_PROXY.issue(new)?;
                    }
                }
            }
        } else {
            credentials::refresh_credentials(&client, new).await?;
            credentials::shorten(&client, new).await;
        }
        if target.scope == Scope::Cluster {
            objects::update(&client, new).await?;
        }
        Ok(())
    }

    fn install(&self, settings: &Settings, unit: &Unit) -> Result<()> {
        phase::services::install(settings, unit)
    }

    fn remove_units(&self, settings: &Settings, names: &[&str]) -> Result<()> {
        services::remove(settings.manager, &settings.layout, names)
    }

    fn clean_up_after(&self, settings: &Settings, unit: &str) -> Result<()> {
        reset::clean_up_after(unit, &settings.bin_dir, &settings.layout)
    }

    fn complete_layout(&self, settings: &Settings) -> Result<()> {
        plugin_link::create(&settings.layout);
        phase::services::create_manifest_directory(settings)
    }

    fn prune_releases(&self, target: &Target) -> Result<()> {
        release::prune(&target.new.layout, &[&target.old.bin_dir, &target.new.bin_dir])
    }

    fn remove_dropped_names(&self, target: &Target) -> Result<()> {
        certs::remove_dropped_names(&target.old, &target.new)
    }

    fn restore_names(&self, tried: &Settings, old: &Settings) -> Result<()> {
        if !old.node.control_plane || old.node.external_ca {
            return Ok(());
        }
        certs::remove_dropped_names(tried, old)?;
        pki::leaves(old)?
            .iter()
            .try_for_each(|leaf| certs::add_missing_names(old, leaf))
    }

    fn server_of(&self, kubeconfig: &Path) -> Result<String> {
        let server = keelson_base::kubeconfig::Kubeconfig::load(kubeconfig)?
            .cluster
            .server;
        Ok(server.trim_end_matches('/').to_owned())
    }

    fn replaced_program(&self, pid: u32) -> Option<String> {
        let path = std::fs::read_link(format!("/proc/{pid}/exe")).ok()?;
        files::name(&path).strip_suffix(" (deleted)").map(str::to_owned)
    }

    fn copy_program(&self, pid: u32, to: &Path) -> Result<()> {
        release::copy_program(format!("/proc/{pid}/exe").as_ref(), to)
    }

    fn delete_policy_table(&self) {
        _ = process::output(Command::new("nft").args(["delete", "table", "inet", "keelson-policy"]));
    }
}

pub(super) async fn connect(settings: &Settings) -> Result<kube::Client> {
    if settings.node.control_plane {
        api::any_admin(settings).await
    } else {
        api::kubelet(settings).await
    }
}
