//! The flags of the commands that change every node in turn.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{ArgGroup, Args};
use keelson_machinery::time::parse_std_duration;

use super::node::LayoutArgs;
use crate::commands::upgrade::data_trial::{self, Mode};
use crate::commands::upgrade::local;
use crate::commands::upgrade::target::Scope;
use crate::io::{files, text};
use crate::model::configuration::Period;
use crate::model::orders::Maintenance;
use crate::model::rotation::Phase;
use crate::operations::drain;
use crate::operations::rollout::{Rollout, abandon, maintenance, rotation, upgrade};

const HOOK_BYTES_MAX: u64 = 32 << 10;

#[derive(Args, Debug)]
struct RolloutArgs {
    /// How many workers change at the same time, at most 100.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    batch_size: u8,
    /// How long to wait for each node.
    #[arg(long, default_value = "30m", value_parser = parse_std_duration)]
    node_timeout: Duration,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// Run the checks and list the nodes, but change none.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    paths: LayoutArgs,
}

impl RolloutArgs {
    async fn begin(&self) -> anyhow::Result<Rollout> {
        self.open()?.after_own_order().await
    }

    fn open(&self) -> anyhow::Result<Rollout> {
        ensure!(!self.node_timeout.is_zero(), "--node-timeout must be positive");
        crate::model::adoption::require_finished(&self.paths.layout())?;
        Rollout::new(
            self.paths.control_node()?,
            self.batch_size.into(),
            self.node_timeout,
        )
    }

    fn proceed(&self) -> anyhow::Result<bool> {
        if !self.yes && !self.dry_run {
            super::confirm("rollout")?;
        }
        Ok(!self.dry_run)
    }
}

#[derive(Args, Debug)]
pub struct UpgradeClusterArgs {
    /// A Debian package, RPM or tarball for each kind of node; without any, only settings are rolled out
    packages: Vec<PathBuf>,
    /// A file with the settings to change; those that it omits are kept.
    #[arg(long)]
    config: Option<PathBuf>,
    /// Replace whole documents: what --config omits from them returns to its default.
    #[arg(long, requires = "config")]
    replace: bool,
    /// Start from this node's settings even if the cluster's ConfigMaps differ.
    #[arg(long)]
    overwrite_config: bool,
    /// Nodes to leave out; control nodes only if no package is named.
    #[arg(long, value_delimiter = ',')]
    skip_nodes: Vec<String>,
    /// How long each unit has to become healthy [default: timeouts.upgradeManifests, or 2m]
    #[arg(long, value_parser = parse_std_duration)]
    health_timeout: Option<Duration>,
    #[command(flatten)]
    rollout: RolloutArgs,
}

pub async fn upgrade(args: &UpgradeClusterArgs) -> anyhow::Result<()> {
    let file = super::upgrade::read_config(args.config.as_deref())?.replacing(args.replace);
    let (rollout, own) = (
        args.rollout.begin().await?.skipping(&args.skip_nodes),
        args.rollout.paths.control_node()?,
    );
    let mut new = own.clone();
    crate::commands::upgrade::reconfigure(&own, &mut new, &file, None, Scope::Cluster)?;
    // Otherwise the package's programs decide, as they may know other flags.
    if args.packages.is_empty() {
        crate::phase::trial::require_start(&own, &new).context("nothing was changed")?;
    }
    let mode = if args.packages.is_empty() {
        Mode::Strict
    } else {
        Mode::Forced
    };
    Box::pin(data_trial::require_safe(&own, &new, mode))
        .await
        .context("nothing was changed")?;
    let request = upgrade::Request {
        packages: args.packages.clone(),
        file: args.config.is_some().then_some(file),
        skip: args.skip_nodes.clone(),
        overwrite_config: args.overwrite_config,
        health_timeout: args.health_timeout.map(Period),
        is_dry_run: args.rollout.dry_run,
    };
    let outcome = upgrade::run(&rollout, &request, || args.rollout.proceed()).await;
    if outcome.is_err() && !local::is_api_ready(&own).await {
        return outcome.context(local::ADVICE);
    }
    outcome
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("targets").required(true))]
#[command(group = ArgGroup::new("work").required(true).multiple(true))]
pub struct MaintainArgs {
    /// Maintain every node.
    #[arg(short = 'A', long, group = "targets")]
    all_nodes: bool,
    /// Maintain these nodes.
    #[arg(long, value_delimiter = ',', group = "targets")]
    node: Vec<String>,
    /// Maintain the nodes that match this label selector.
    #[arg(short = 'l', long, group = "targets", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    selector: Option<String>,
    /// A script on this machine, of at most 32 KiB, that each drained node runs as root.
    #[arg(long, group = "work")]
    hook: Option<PathBuf>,
    /// Reboot each node, after its hook.
    #[arg(long, group = "work")]
    reboot: bool,
    /// How long the hook may run.
    #[arg(long, default_value = "20m", value_parser = parse_std_duration)]
    hook_timeout: Duration,
    /// How long a node's pods may take to leave.
    #[arg(long, default_value = "10m", value_parser = parse_std_duration)]
    drain_timeout: Duration,
    /// Also evict pods that no controller would replace.
    #[arg(long)]
    force: bool,
    /// Also evict pods with emptyDir volumes, whose data is lost.
    #[arg(long)]
    delete_emptydir_data: bool,
    /// Also maintain a control node without which the API stops.
    #[arg(long)]
    allow_api_outage: bool,
    /// Give up the unfinished maintenance that began on this node, and uncordon the nodes at which it stopped.
    #[arg(long, groups = ["targets", "work"], conflicts_with_all = ["hook", "reboot"])]
    abandon: bool,
    #[command(flatten)]
    rollout: RolloutArgs,
}

pub async fn maintain(args: MaintainArgs) -> anyhow::Result<()> {
    if args.abandon {
        return abandon::run(&args.rollout.open()?, args.rollout.dry_run).await;
    }
    ensure!(
        !args.hook_timeout.is_zero() && !args.drain_timeout.is_zero(),
        "timeouts must be positive"
    );
    let request = maintenance::Request {
        nodes: args.node,
        selector: args.selector.unwrap_or_default(),
        work: Maintenance {
            hook: args.hook.as_deref().map(read_hook).transpose()?,
            hook_timeout: Period(args.hook_timeout),
            reboot: args.reboot,
            uncordon: false,
        },
        drain: drain::Policy {
            evict_unmanaged: args.force,
            delete_empty_dirs: args.delete_emptydir_data,
            limit: args.drain_timeout,
        },
        allow_api_outage: args.allow_api_outage,
    };
    maintenance::run(&args.rollout.begin().await?, &request, || args.rollout.proceed()).await
}

fn read_hook(path: &Path) -> anyhow::Result<String> {
    let script = text::decode(&files::read_at_most(path, HOOK_BYTES_MAX)?)
        .with_context(|| path.display().to_string())?;
    ensure!(
        script.starts_with("#!") && !script.contains('\r'),
        "{} must begin with a line such as #!/bin/sh, and have Unix line endings",
        path.display()
    );
    Ok(script)
}

#[derive(Args, Debug)]
pub struct RotateArgs {
    /// The last phase to run.
    #[arg(long, value_enum, default_value = "distrust")]
    stop_after: Phase,
    /// How long pods get to load the new CA before 'switch', and their new tokens before 'distrust'.
    #[arg(long, default_value = "3m", value_parser = parse_std_duration)]
    grace_period: Duration,
    #[command(flatten)]
    rollout: RolloutArgs,
}

pub async fn rotate(args: &RotateArgs) -> anyhow::Result<()> {
    let request = rotation::Request {
        stop_after: args.stop_after,
        grace: args.grace_period,
    };
    rotation::run(&args.rollout.begin().await?, &request, || args.rollout.proceed()).await
}
