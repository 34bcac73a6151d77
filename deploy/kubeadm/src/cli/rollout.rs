//! The flags of the commands that change every node in turn.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use keelson_machinery::time::parse_std_duration;

use super::node::LayoutArgs;
use crate::model::configuration::{self, Period};
use crate::operations::rollout::{Rollout, upgrade};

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
    fn begin(&self) -> anyhow::Result<Rollout> {
        ensure!(!self.node_timeout.is_zero(), "--node-timeout must be positive");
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
    /// A Debian package or tarball for each kind of node; without any, only settings are rolled out
    packages: Vec<PathBuf>,
    /// A file whose documents replace the cluster's documents of the same kinds.
    #[arg(long)]
    config: Option<PathBuf>,
    /// Start from this node's settings even if the cluster's ConfigMaps differ.
    #[arg(long)]
    overwrite_config: bool,
    /// Workers to leave out.
    #[arg(long, value_delimiter = ',')]
    skip_nodes: Vec<String>,
    /// How long each unit has to become healthy [default: timeouts.upgradeManifests, or 2m]
    #[arg(long, value_parser = parse_std_duration)]
    health_timeout: Option<Duration>,
    #[command(flatten)]
    rollout: RolloutArgs,
}

pub async fn upgrade(args: &UpgradeClusterArgs) -> anyhow::Result<()> {
    let config = args.config.as_deref();
    ensure!(
        config.is_none_or(std::path::Path::is_file),
        "--config must name a regular file"
    );
    super::upgrade::read_config(config)?;
    let request = upgrade::Request {
        packages: args.packages.clone(),
        documents: config
            .map(configuration::read_documents)
            .transpose()?
            .unwrap_or_default(),
        skip: args.skip_nodes.clone(),
        overwrite_config: args.overwrite_config,
        health_timeout: args.health_timeout.map(Period),
    };
    upgrade::run(&args.rollout.begin()?, &request, || args.rollout.proceed()).await
}
