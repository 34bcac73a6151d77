//! `kubeadm upgrade`: moves one node to this kubeadm's binaries and the cluster's current configuration.
//!
//! Units restart one at a time, each behind a health gate. If one fails, the previous files and binaries come back.

pub(super) mod gate;
pub(super) mod journal;
pub(crate) mod quota;

use std::time::Duration;

use anyhow::{Context, ensure};
use kube::Client;

use self::journal::Journal;
use crate::certificates::{kubeconfig, pki};
use crate::commands::init;
use crate::engine::Engine;
use crate::host::{certs, release, services};
use crate::io::output::{say, warn};
use crate::io::{files, text};
use crate::model::addons;
use crate::model::addons::optional::INGRESS;
use crate::model::changes::{self, Change};
use crate::model::cluster::Cluster;
use crate::model::configuration::Configuration;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::Store;
use crate::operations::addons::{credentials, manifest};
use crate::operations::machine::Machine;
use crate::operations::{api, backup, cluster, compression, encryption, legacy};
use crate::phases::services::{files_of, install};
use crate::phases::{self, Run};
use crate::render::units::{self, Unit};

/// A node's settings before and after, and how they differ.
pub struct Plan {
    old: Settings,
    new: Settings,
    changes: Vec<Change>,
    client: Client,
    /// Whether the cluster-wide objects are updated too, as `upgrade apply` does.
    cluster_wide: bool,
    restart: Vec<Unit>,
    remove: Vec<&'static str>,
}

impl Plan {
    /// Reads the cluster's configuration and compares the node with it. Changes nothing.
    pub async fn new(
        old: Settings,
        file: &Configuration,
        patches: Option<&std::path::Path>,
        cluster_wide: bool,
    ) -> anyhow::Result<Self> {
        Self::with_cluster(old, None, file, patches, cluster_wide).await
    }

    /// As [`Plan::new`]. The settings of a signed order replace those in the API.
    pub(crate) async fn with_cluster(
        old: Settings,
        ordered: Option<Cluster>,
        file: &Configuration,
        patches: Option<&std::path::Path>,
        cluster_wide: bool,
    ) -> anyhow::Result<Self> {
        crate::model::adoption::require_finished(&old.layout)?;
        let client = if old.node.control_plane {
            api::any_admin(&old).await?
        } else {
            api::kubelet(&old).await?
        };
        let mut new = Settings {
            bin_dir: release::directory(&old.layout)?,
            unfinished: None,
            ..old.clone()
        };
        new.cluster = match ordered {
            Some(cluster) => cluster,
            None => {
                let mut fetched =
                    api::retry(Duration::from_secs(15), async || Cluster::fetch(&client).await).await?;
                fetched.fill_missing_documents(&old.cluster);
                fetched
            }
        };
        ensure!(
            cluster_wide || !new.cluster.agentless,
            "run 'kubeadm upgrade apply' on the control node first"
        );
        if old.cluster.agentless {
            legacy::keep_local_settings(&old, &mut new)?;
        }
        let changes = reconfigure(&old, &mut new, file, patches)?;
        let mut wanted = units::of(&new)?;
        wanted.extend(running_addons(&new)?);
        let mut remove = services::present(&old.layout, units::ALL);
        remove
            .retain(|name| !units::optional::is_unit(name) && !wanted.iter().any(|unit| unit.name == *name));
        let restart = changed(&old, &new, wanted)?;
        Ok(Self {
            old,
            new,
            changes,
            client,
            cluster_wide,
            restart,
            remove,
        })
    }

    pub fn print(&self) {
        say(
            "upgrade",
            format!(
                "Target: {} from {}",
                keelson_base::version::FULL,
                self.new.bin_dir.display()
            ),
        );
        say("upgrade", changes::describe(&self.changes));
        let restart: Vec<_> = self.restart.iter().map(|unit| unit.name).collect();
        for (what, names) in [("restart", &restart), ("remove", &self.remove)] {
            let names = if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            };
            say(
                "upgrade",
                format!("Units to {what} on {}: {names}", self.new.node.name),
            );
        }
    }

    /// Restarting a store member while another is down could cost the quorum.
    pub fn check_health(&self) -> anyhow::Result<()> {
        if self.old.has_store() {
            Store::of(&self.old).voters()?.require_healthy()
        } else {
            Ok(())
        }
    }

    /// Carries the plan out; `limit` is how long each unit has to become healthy.
    pub async fn apply(&self, limit: Duration, force: bool) -> anyhow::Result<()> {
        let safeguards = self.check_health().and_then(|()| {
            if self.old.has_store() {
                say(
                    "upgrade",
                    format!(
                        "Saved a backup to {}",
                        backup::take_and_prune(&self.old, "upgrade")?.display()
                    ),
                );
            }
            Ok(())
        });
        match safeguards {
            Err(error) if force => warn(format!("{error:#}")),
            outcome => outcome.context("nothing was changed; pass --force to upgrade anyway")?,
        }
        let journal = Journal::begin(&self.old)?;
        if let Err(error) = self.switch(limit).await {
            say("upgrade", format!("Failed: {}", text::describe(&error)));
            journal.roll_back().await.context(
                "the upgrade failed, and so did the rollback; retry with 'kubeadm upgrade rollback'",
            )?;
            return Err(error.context("the upgrade failed and was rolled back"));
        }
        journal.commit()?;
        self.finish(limit)
            .await
            .context("the components are upgraded, but the last steps failed; run the command again")?;
        compression::enable_after_upgrade(&self.new).await;
        say(
            "upgrade",
            format!(
                "SUCCESS! Node {} runs {}",
                self.new.node.name,
                keelson_base::version::FULL
            ),
        );
        Ok(())
    }

    async fn switch(&self, limit: Duration) -> anyhow::Result<()> {
        let new = &self.new;
        Servers::record(new, &cluster::control_nodes(&self.client).await?)?;
        if new.node.control_plane {
            // Without a key, so that the previous version can still read everything.
            encryption::ensure_file(new, false)?;
            crate::operations::rights::reduce(&self.client, new).await?;
            if !new.node.external_ca {
                pki::leaves(new)?
                    .iter()
                    .try_for_each(|leaf| certs::add_missing_names(new, leaf))?;
                // The key must exist when the unit starts, which hands it to the add-on's user.
                if self.restart.iter().any(|unit| unit.name == INGRESS.unit) {
                    certs::ensure_serving(new, &INGRESS.serving_leaf(new)?)?;
                }
            }
        } else {
            credentials::refresh_credentials(&self.client, new).await?;
            credentials::shorten(&self.client, new).await;
        }
        if self.cluster_wide {
            for addon in crate::operations::addons::selection::fetch(&self.client)
                .await?
                .unwrap_or_default()
            {
                manifest::apply(&self.client, new, &addon).await?;
            }
            let shared = legacy::rights_are_shared(&self.client).await?;
            for addon in addons::enabled(&new.cluster) {
                addon.install(&self.client, new, shared).await?;
            }
        }
        for identity in kubeconfig::identities(new)
            .iter()
            .filter(|identity| new.layout.conf(identity.file).exists())
        {
            kubeconfig::retarget(new, identity.file)?;
        }
        let mut gate = gate::Gate::new(new, limit).with_checks().await;
        for unit in self.restart.iter().filter(|unit| unit.name != units::AGENT) {
            install(new, unit)?;
            gate.restart(unit.name).await?;
        }
        gate.confirm_stable().await?;
        if self.cluster_wide {
            let uploads = phases::select(
                init::PHASES,
                &["upload-config".to_owned(), "bootstrap-token".to_owned()],
                &[],
            )?;
            Run::new(new.clone(), phases::Options::default())
                .execute(&uploads)
                .await?;
        }
        new.save()
    }

    /// The agent comes last: its report tells the control plane that this node is upgraded.
    async fn finish(&self, limit: Duration) -> anyhow::Result<()> {
        let new = &self.new;
        phases::services::create_manifest_directory(new)?;
        crate::host::plugin_link::create(&new.layout);
        for name in &self.remove {
            services::remove(new.manager, &new.layout, &[name])?;
            crate::commands::reset::clean_up_after(name, &new.bin_dir, &new.layout)?;
        }
        for unit in self.restart.iter().filter(|unit| unit.name == units::AGENT) {
            install(new, unit)?;
            gate::Gate::new(new, limit).restart(unit.name).await?;
        }
        if self.old.bin_dir == new.bin_dir {
            Ok(())
        } else {
            release::prune(&new.layout, &[&self.old.bin_dir, &new.bin_dir])
        }
    }
}

/// Applies the operator's file and patches to `new`, which has the cluster's stored settings, and checks the result.
/// Returns what changes for the cluster or for this node.
pub(crate) fn reconfigure(
    old: &Settings,
    new: &mut Settings,
    file: &Configuration,
    patches: Option<&std::path::Path>,
) -> anyhow::Result<Vec<Change>> {
    let endpoint = &mut new.cluster.config.control_plane_endpoint;
    if endpoint.is_none() && new.cluster.keelson.virtual_ip.is_none() {
        endpoint.clone_from(&old.cluster.config.control_plane_endpoint);
    }
    let stored = new.clone();
    new.cluster = stored.cluster.with(file)?;
    new.cluster.agentless = false;
    let held = [&stored, old].map(|settings| settings.cluster.keelson.virtual_ip);
    let added = new
        .cluster
        .keelson
        .virtual_ip
        .filter(|ip| !held.contains(&Some(*ip)));
    if let Some(why) = added.and_then(crate::phases::preflight::other_holder) {
        anyhow::bail!(why);
    }
    if let Some(dir) = patches {
        crate::model::patches::update(&mut new.node.patches, dir, file.replaces())?;
    }
    if new.node.control_plane {
        refuse_unsafe_changes(old, new)?;
    }
    units::check(new)?;
    let mut all = Vec::from_iter(
        [&stored, old]
            .into_iter()
            .flat_map(|base| crate::render::changes::between(base, new)),
    );
    all.sort_by(|a, b| a.path.cmp(&b.path));
    all.dedup_by(|a, b| a.path == b.path);
    Ok(all)
}

/// Undoes an upgrade that was interrupted. Returns whether there was one.
pub async fn roll_back(layout: &crate::model::layout::Layout) -> anyhow::Result<bool> {
    match Journal::load(layout)? {
        Some(journal) => journal.roll_back().await.map(|()| true),
        None => Ok(false),
    }
}

/// Takes the node's lock for a repair, and first undoes an unfinished upgrade, whose rollback would undo the repair.
/// It does not wait for the components, which may need the repair to start.
pub(crate) fn lock_for_repair(
    layout: &crate::model::layout::Layout,
    dry_run: bool,
) -> anyhow::Result<Engine<'static, Machine>> {
    crate::model::adoption::require_finished(layout)?;
    let lock = Engine::lock(&Machine, layout, dry_run)?;
    if let Some(journal) = Journal::load(layout)? {
        warn(
            "an upgrade of this node has not finished: a repair first rolls it back, so run it again afterwards",
        );
        if !dry_run {
            journal.restore()?;
            journal.commit()?;
        }
    }
    Ok(lock)
}

/// Running add-ons pass the health gate too. One that is already down must not block an upgrade; the agent updates it.
fn running_addons(new: &Settings) -> anyhow::Result<Vec<Unit>> {
    let (running, ours) = (
        services::running(new.manager, &new.layout)?,
        services::present(&new.layout, units::ALL),
    );
    Ok(crate::model::addons::optional::ALL
        .iter()
        .filter(|addon| running.contains_key(addon.unit) && ours.contains(&addon.unit))
        .map(|addon| units::optional::unit(new, addon))
        .collect())
}

/// The units whose files or binaries differ from what is running.
fn changed(old: &Settings, new: &Settings, wanted: Vec<Unit>) -> anyhow::Result<Vec<Unit>> {
    let running = services::running(old.manager, &old.layout)?;
    let mut changed = Vec::new();
    for unit in wanted.into_iter().filter(|unit| unit.name != "containerd") {
        let same_files = files_of(new, &unit)?
            .iter()
            .all(|(path, text)| files::read(path).is_ok_and(|old| old == *text));
        let same_binary = running
            .get(unit.name)
            .is_some_and(|pid| !journal::binary_was_replaced(*pid));
        if !same_files || !same_binary || unit.name == units::AGENT || old.cluster.agentless {
            changed.push(unit);
        }
    }
    Ok(changed)
}

/// These changes could pass the health gate and still lose data or break every pod.
fn refuse_unsafe_changes(old: &Settings, new: &Settings) -> anyhow::Result<()> {
    let fixed = |settings: &Settings| {
        let cluster = &settings.cluster;
        let primary = |list: &str| list.split(',').next().unwrap_or_default().to_owned();
        [
            ("networking.podSubnet", primary(cluster.pod_cidr())),
            ("networking.serviceSubnet", primary(cluster.service_cidr())),
            ("networking.dnsDomain", cluster.dns_domain().to_owned()),
            (
                "etcd",
                if cluster.is_stacked() {
                    settings.store_dir().display().to_string()
                } else {
                    "external".to_owned()
                },
            ),
        ]
    };
    for ((field, was), (_, is)) in fixed(old).into_iter().zip(fixed(new)) {
        ensure!(
            was == is,
            "{field} cannot change from {was} to {is} in an upgrade"
        );
    }
    let own_keys = !old.cluster.agentless && !crate::model::encryption::is_managed(&old.cluster);
    ensure!(
        !(own_keys && crate::model::encryption::is_managed(&new.cluster)),
        "dropping encryption-provider-config would make Secrets unreadable"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_to_move_the_store() {
        let mut old = crate::model::settings::tests::sample();
        old.layout = crate::model::layout::Layout::default();
        let new = old.clone();
        assert!(refuse_unsafe_changes(&old, &new).is_ok());
        old.cluster.config.etcd.local.data_dir = Some("/data".into());
        assert!(
            refuse_unsafe_changes(&old, &new)
                .unwrap_err()
                .to_string()
                .starts_with("etcd cannot change")
        );
    }
}
