//! `kubeadm init --ensure`: creates the cluster, or compares the node with the command.

use super::InitArgs;
use crate::cli::node::control_settings;
use crate::commands::ensure::{self, Differences};
use crate::commands::init::{PHASES, disable_skipped_addons};
use crate::commands::reset::kept;
use crate::model::addons::optional::parse_selection;
use crate::model::configuration::Configuration;
use crate::model::settings::Settings;
use crate::phase;

/// Runs `init`, with or without the flag.
pub(in crate::cli) async fn run(mut args: InitArgs) -> anyhow::Result<()> {
    if !args.workflow.ensure {
        return super::run(args).await;
    }
    anyhow::ensure!(args.phase.is_none(), "--ensure does not apply to a single phase");
    let (paths, mut file) = (args.node.paths.clone(), args.workflow.read_config()?);
    args.workflow.merge_into(&mut file.init);
    let dry_run = file.init.dry_run;
    // The command that resumes kept data is unfinished until it has removed these settings.
    let is_kept = kept::load(&paths.layout())?.is_some();
    if let Some(own) = paths.finished()?.filter(|_| !is_kept) {
        compare(&args, &mut file, &own).await?.require_none()?;
        return ensure::finish(&own, false, dry_run).await;
    }
    args.workflow.omits_taint = !is_kept;
    Box::pin(super::run(args)).await?;
    if dry_run {
        return Ok(());
    }
    ensure::finish(&paths.node()?, true, false).await
}

async fn compare(args: &InitArgs, file: &mut Configuration, own: &Settings) -> anyhow::Result<Differences> {
    let mut wanted = control_settings(&args.node, &args.cluster, file, Some(own.clone()))?;
    super::apply_switches(args, &mut wanted)?;
    let selected = phase::select(PHASES, &[], &file.init.skip_phases)?;
    disable_skipped_addons(&mut wanted.cluster, &selected);
    let mut found = Differences::between(own, &wanted);
    found.compare_firewall(own, args.firewall.permission(&own.layout)?.as_ref())?;
    if let Some(names) = args.addons.as_deref().filter(|_| own.node.control_plane) {
        found.compare_addons(own, &parse_selection(names)?).await?;
    }
    Ok(found)
}
