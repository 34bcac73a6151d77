//! `kubeadm join --ensure`: joins the cluster, or compares the node with the command.

use super::{JoinArgs, local_part};
use crate::cli::node::set;
use crate::commands::ensure::{self, Differences};
use crate::model::configuration::Configuration;
use crate::model::settings::Settings;

/// Runs `join`, with or without the flag.
pub(in crate::cli) async fn run(mut args: JoinArgs) -> anyhow::Result<()> {
    if !args.workflow.ensure {
        return super::run(args).await;
    }
    anyhow::ensure!(args.phase.is_none(), "--ensure does not apply to a single phase");
    let (paths, mut file) = (args.node.paths.clone(), args.workflow.read_config()?);
    args.merge_into(&mut file.join.discovery);
    file.init = local_part(file.join.clone());
    args.workflow.merge_into(&mut file.init);
    args.node.merge_into(&mut file.init);
    let dry_run = file.init.dry_run;
    if let Some(own) = paths.finished()? {
        compare(&args, &file, &own).await?.require_none()?;
        return ensure::finish(&own, false, dry_run).await;
    }
    // An interrupted join has recorded its taints.
    args.workflow.omits_taint = paths.interrupted("join")?.is_none();
    Box::pin(super::run(args)).await?;
    if dry_run {
        return Ok(());
    }
    ensure::finish(&paths.node()?, true, false).await
}

async fn compare(args: &JoinArgs, file: &Configuration, own: &Settings) -> anyhow::Result<Differences> {
    let mut wanted = args.node.settings(file, Some(own.clone()))?;
    wanted.node.control_plane = args.control_plane || file.join.control_plane.is_some();
    set(&mut wanted.node.kubelet, &file.kubelet);
    file.merge(
        "KubeletConfiguration",
        &own.node.kubelet,
        &mut wanted.node.kubelet,
    )?;
    let mut found = Differences::between(own, &wanted);
    found.compare_firewall(own, args.firewall.permission(&own.layout)?.as_ref())?;
    found.compare_cluster(own, &file.join.discovery).await?;
    Ok(found)
}
