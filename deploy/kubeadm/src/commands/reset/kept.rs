//! The settings that `reset --keep-data` leaves on a control node, and the `init` that resumes from them.

use std::path::PathBuf;

use anyhow::{Context, ensure};

use crate::commands::init;
use crate::commands::repair::{self, address};
use crate::commands::upgrade::data_trial::{self, Mode};
use crate::host::release;
use crate::io::files;
use crate::io::output::say;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::phase::{Phase, Run, risks, second_cluster};

pub(super) fn path(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("keelson-kept.json")
}

/// Keeps the node's record, if it is a control node's.
pub(super) fn save(layout: &Layout) -> anyhow::Result<()> {
    match Settings::load(layout) {
        Ok(Some(settings)) if settings.node.control_plane => {
            files::write_secret(&path(layout), &files::read(&layout.record())?)
        }
        // The caller has warned about an unreadable record.
        _ => Ok(()),
    }
}

/// The kept settings, if there are any.
pub(crate) fn load(layout: &Layout) -> anyhow::Result<Option<Settings>> {
    let path = path(layout);
    if !path.exists() {
        return Ok(None);
    }
    let settings: Settings =
        serde_json::from_str(&files::read(&path)?).with_context(|| format!("parse {}", path.display()))?;
    // A copied state directory must not direct commands at the original.
    let is_own = self::path(&settings.layout).canonicalize().ok() == path.canonicalize().ok();
    Ok((is_own && settings.layout.pki_file("ca.crt").exists()).then_some(settings))
}

/// What the flags of `init` are applied to: the kept settings, with this kubeadm's binaries and the machine's address.
pub(crate) fn base(kept: &Settings) -> anyhow::Result<Settings> {
    let mut settings = kept.clone();
    settings.bin_dir = release::directory(&kept.layout)?;
    // Without a default route, a flag must name the address, or preflight refuses the old one.
    if let Ok(current) = address::current(kept) {
        address::set_address(&mut settings, current);
    }
    Ok(settings)
}

/// The kept data restricts the settings as that of a running node does.
async fn judge(kept: &Settings, new: &Settings) -> anyhow::Result<()> {
    let mut old = kept.clone();
    address::set_address(&mut old, new.node.address);
    risks::judge_change(&old, new, risks::Origin::Operator)?;
    data_trial::require_safe(&old, new, Mode::WithoutRollback).await
}

/// Runs `init` on the kept data.
pub(crate) async fn resume(
    run: &mut Run,
    selected: &[&'static Phase],
    kept: &Settings,
) -> anyhow::Result<()> {
    let dir = kept.store_dir();
    ensure!(
        !kept.has_store() || (run.settings.store_dir() == dir && dir.join("member").exists()),
        "'kubeadm reset --keep-data' kept a cluster whose store belongs in {}; to start a new one, run 'kubeadm reset'",
        dir.display()
    );
    say(
        "init",
        "Resuming the cluster that 'kubeadm reset --keep-data' kept, with its settings",
    );
    let (old, new) = (kept.node.address, run.settings.node.address);
    if old != new {
        run.settings.node.address = old;
        address::set_address(&mut run.settings, new);
        // `init` would take the node's former address for that of another member.
        Box::pin(second_cluster::refuse_init(kept, run)).await?;
    }
    Box::pin(judge(kept, &run.settings))
        .await
        .context("nothing was changed")?;
    run.options.resuming = true;
    let mut others = Servers::other_control_nodes(kept);
    others.retain(|other| other.ip() != new);
    let moves = old != new && !run.options.dry_run;
    if moves && !others.is_empty() {
        address::update_member(&run.settings, &others).await?;
    }
    init::run(run, selected, true).await?;
    if moves {
        address::update_member(&run.settings, &others).await?;
        repair::drop_signatures(&api::admin(&run.settings).await?).await?;
    }
    let endpoint = run.settings.endpoint();
    if endpoint != kept.endpoint() {
        say(
            "init",
            format!("The endpoint has changed. On each worker, run 'kubeadm reconnect {endpoint}'"),
        );
    }
    if run.options.dry_run {
        return Ok(());
    }
    files::remove_file(&path(&run.settings.layout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn kept_data_allows_another_address_but_no_other_prefix() {
        let (_dir, kept) = crate::testing::control_node();
        let mut new = kept.clone();
        address::set_address(&mut new, [192, 0, 2, 9].into());
        judge(&kept, &new).await.unwrap();
        new.cluster.config.api_server.extra_args =
            crate::model::configuration::parse_flags(["--etcd-prefix=/other"]);
        assert!(judge(&kept, &new).await.unwrap_err().is::<risks::Refused>());
    }
}
