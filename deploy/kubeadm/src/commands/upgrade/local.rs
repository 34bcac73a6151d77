//! A change of one node's settings. It asks nothing of the API, which the change may be meant to bring back.

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::target::Target;
use crate::certificates::pki;
use crate::engine::Host;
use crate::host::store_client::Store;
use crate::host::{certs, services};
use crate::io::output::say;
use crate::model::local_settings::{self, LocalSettings};
use crate::model::settings::Settings;
use crate::operations::{api, encryption};

pub(crate) const ADVICE: &str = "cannot read the cluster's settings; to change this node while the API is down, run \
    'kubeadm upgrade node --config FILE'";
/// How long a program has to refuse its settings.
const SETTLE: Duration = Duration::from_secs(5);

pub(super) fn load(host: &impl Host, settings: &Settings) -> Result<LocalSettings> {
    let path = local_settings::path(&settings.layout);
    if !host.exists(&path) {
        return Ok(LocalSettings::default());
    }
    LocalSettings::parse(&host.read(&path)?, settings)
}

pub(super) fn save(host: &impl Host, target: &Target) -> Result<()> {
    let path = local_settings::path(&target.new.layout);
    if !target.local.is_empty() {
        host.write_secret(&path, &serde_json::to_string_pretty(&target.local)?)
    } else if host.exists(&path) {
        host.remove(&path)
    } else {
        Ok(())
    }
}

/// A node that differed in these would be cut off from the others.
pub(super) fn refuse_shared_settings(old: &Settings, new: &Settings) -> Result<()> {
    let (old, new) = (&old.cluster.keelson, &new.cluster.keelson);
    ensure!(
        old.virtual_ip == new.virtual_ip && old.network.is_encrypted() == new.network.is_encrypted(),
        "all nodes must agree on virtualIP and the network's encryption: use 'kubeadm upgrade cluster --config'"
    );
    Ok(())
}

/// Writes the keys and certificates that the new units need.
pub(super) fn prepare(new: &Settings) -> Result<()> {
    crate::operations::firewall::prepare_for(new, &[]);
    if !new.node.control_plane {
        return Ok(());
    }
    encryption::ensure_file(new, false)?;
    if new.node.external_ca {
        return Ok(());
    }
    pki::leaves(new)?
        .iter()
        .try_for_each(|leaf| certs::add_missing_names(new, leaf))
}

pub(crate) async fn is_api_ready(settings: &Settings) -> bool {
    let probe = async { api::probe(&super::host::connect(settings).await?).await };
    probe.await.is_ok()
}

/// Restarts a unit that cannot pass the health gate, because what it depends on is down. Returns whether it did.
pub(super) async fn restart_if_cut_off(settings: &Settings, unit: &str) -> Result<bool> {
    let can_be_healthy = match unit {
        "kube-apiserver" if settings.has_store() => Store::of(settings).require_healthy().is_ok(),
        "kube-apiserver" => Store::of(settings).members().is_ok(),
        _ => is_api_ready(settings).await,
    };
    if can_be_healthy {
        return Ok(false);
    }
    say(
        "upgrade",
        format!("Restarting {unit}; without the API, only its start is checked"),
    );
    let file = settings.layout.fatal_file(unit);
    let failed_at = || file.symlink_metadata().and_then(|found| found.modified()).ok();
    services::restart(settings.manager, &settings.layout, &[unit])?;
    // The restart is only queued, so the old process may still fail once more.
    tokio::time::sleep(SETTLE).await;
    let before = failed_at();
    tokio::time::sleep(SETTLE).await;
    if failed_at() != before
        && let Some(cause) = services::fatal_cause(&settings.layout, unit)
    {
        // The API server also ends when it finds no store.
        if unit != "kube-apiserver" {
            bail!("{unit} does not start: {cause} (see {})", settings.log_of(unit));
        }
        crate::io::output::warn(format!("{unit} does not start yet: {cause}"));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::upgrade::target::Scope;
    use crate::model::cluster::Cluster;
    use crate::model::configuration::{self, Configuration};
    use crate::operations::machine::Machine;

    /// No API server exists, so a request to one would fail the test.
    async fn change(old: Settings, ordered: Option<Cluster>, file: &Configuration, scope: Scope) -> Target {
        let target = Target::observe(&Machine, old, ordered, file, None, scope)
            .await
            .unwrap();
        save(&Machine, &target).unwrap();
        target
    }

    #[tokio::test]
    async fn local_change_needs_no_api_and_lasts_until_it_is_shared_or_discarded() {
        let (_dir, old) = crate::testing::control_node();
        let head = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration";
        let body = "apiServer: {extraArgs: [{name: event-ttl, value: 4h}]}";
        let file = configuration::parse(&format!("{head}\n{body}")).unwrap();
        let (none, stored) = (Configuration::default(), old.cluster.clone());
        let has_flag = |cluster: &Cluster| !cluster.config.api_server.extra_args.is_empty();
        for (file_later, scope, keeps_flag) in [(&file, Scope::Cluster, true), (&none, Scope::Discard, false)]
        {
            let local = change(old.clone(), None, &file, Scope::Local).await;
            assert_eq!(local.new.bin_dir, old.bin_dir);
            let upgraded = change(local.new, Some(stored.clone()), &none, Scope::Cluster).await;
            assert!(has_flag(&upgraded.new.cluster) && !has_flag(&upgraded.shared().unwrap().cluster));
            let ended = change(upgraded.new, Some(stored.clone()), file_later, scope).await;
            assert_eq!(has_flag(&ended.shared().unwrap().cluster), keeps_flag);
            assert!(!local_settings::path(&old.layout).exists());
        }
    }
}
