//! The flags of `kubeadm reset`.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use super::node::{NodeArgs, warn_without_effect};
use crate::layout::bin_dir;
use crate::phases::{runtime, say, warn};
use crate::reset;
use crate::services::ServiceManager;

#[derive(Args, Debug)]
pub struct ResetArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    force: bool,
    /// Keep certificates, administrators' kubeconfigs and the store, so that 'init' resumes the same cluster.
    #[arg(long)]
    keep_data: bool,
    /// Phases to skip.
    #[arg(long, value_delimiter = ',', value_parser = ["preflight", "remove-etcd-member", "cleanup-node"])]
    skip_phases: Vec<String>,
    /// Print what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// No effect: there is no such directory.
    #[arg(long)]
    cleanup_tmp_dir: bool,
    /// No effect: the node's own credentials are used.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
}

pub async fn run(args: &ResetArgs) -> anyhow::Result<()> {
    warn_without_effect(&[
        ("cleanup-tmp-dir", args.cleanup_tmp_dir),
        ("kubeconfig", args.kubeconfig.is_some()),
    ]);
    let layout = args.node.place.layout();
    let recorded = crate::settings::Settings::load(&layout).unwrap_or_else(|error| {
        warn(format!("{error:#}; assuming default settings"));
        None
    });
    let recorded = recorded.as_ref();
    let socket = args
        .node
        .cri_socket
        .clone()
        .or_else(|| Some(recorded?.node.cri_socket.clone()));
    let reset = reset::Reset {
        manager: args
            .node
            .service_manager
            .or_else(|| Some(recorded?.manager))
            .unwrap_or_else(ServiceManager::detect),
        layout: &layout,
        cri_socket: &socket.unwrap_or_else(|| runtime::detect_socket(&layout)),
        bin_dir: &bin_dir().context("locate kubeadm")?,
        cgroup_root: std::path::Path::new("/sys/fs/cgroup"),
        store_dir: match recorded {
            Some(settings) => settings.has_store().then(|| settings.store_dir()),
            // Without any sign of a stacked member, the directory may belong to an external etcd.
            None => {
                (layout.is_local() || layout.pki_file("etcd/server.crt").exists()).then(|| layout.store())
            }
        },
        keep_data: args.keep_data,
    };
    if args.dry_run {
        say(
            "dryrun",
            format!(
                "Would remove this node's store member, units, pods and network rules, and delete {:?}",
                reset.directories()
            ),
        );
        return Ok(());
    }
    if !args.force {
        say(
            "reset",
            "WARNING: Changes made to this host by 'kubeadm init' or 'kubeadm join' will be reverted.",
        );
        super::confirm("reset")?;
    }
    let _lock = layout.lock()?;
    let runs = |phase: &str| !args.skip_phases.iter().any(|skipped| skipped == phase);
    if let Some(settings) = recorded
        && settings.node.control_plane
        && !args.keep_data
        && runs("remove-etcd-member")
    {
        reset::membership::leave(settings).await.context(
            "cannot remove this node's store member, so nothing was deleted; \
             to reset anyway, pass --skip-phases=remove-etcd-member",
        )?;
    }
    if runs("cleanup-node") {
        reset::run(&reset).await
    } else {
        Ok(())
    }
}
