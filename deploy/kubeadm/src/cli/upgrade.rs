//! The flags of `kubeadm upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, Subcommand};

use super::node::{LayoutArgs, warn_without_effect};
use crate::commands::upgrade::target::Scope;
use crate::commands::upgrade::{self, Plan};
use crate::host::orders;
use crate::model::configuration::{self, or_seconds};
use crate::operations::api;
use crate::operations::status::observe;
use crate::operations::status::verdict::Verdict;

#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show each node's version and what an upgrade would change on this node
    Plan(UpgradeArgs),
    /// Upgrade the first control node and the cluster-wide configuration
    Apply(UpgradeArgs),
    /// Upgrade another control node or a worker; with --config, change only this node, even without the API
    Node(UpgradeArgs),
    /// Upgrade or reconfigure all nodes from this control node
    Cluster(super::rollout::UpgradeClusterArgs),
    /// Undo an interrupted upgrade of this node
    Rollback(LayoutArgs),
}

#[derive(Args, Debug)]
pub struct UpgradeArgs {
    /// The Kubernetes version. It is only checked, because the installed release decides
    #[arg(value_name = "VERSION")]
    target: Option<String>,
    #[command(flatten)]
    paths: LayoutArgs,
    /// A file with the settings to change; those that it omits are kept.
    #[arg(long)]
    config: Option<PathBuf>,
    /// Replace whole documents and all patches: what --config and --patches omit returns to its default.
    #[arg(long)]
    replace: bool,
    /// A directory of patches that replace the recorded ones of the same components.
    #[arg(long)]
    patches: Option<PathBuf>,
    /// Return to the cluster's settings after 'kubeadm upgrade node --config'.
    #[arg(long, conflicts_with_all = ["config", "patches"])]
    discard_local_settings: bool,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// Upgrade even if nothing differs, a store member is unhealthy or the backup fails, or to raise an exceeded quota.
    /// Implies --yes.
    #[arg(short, long)]
    force: bool,
    /// Print what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// How long each unit has to become healthy [default: timeouts.upgradeManifests, or 2m]
    #[arg(long, value_parser = keelson_machinery::time::parse_std_duration)]
    health_timeout: Option<Duration>,
    /// No effect: certificates are renewed continuously.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    certificate_renewal: Option<bool>,
    /// The store is always upgraded with the node.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = ["true"])]
    etcd_upgrade: Option<String>,
    /// No effect: the target is always this kubeadm's version.
    #[arg(long, alias = "allow-release-candidate-upgrades", action = clap::ArgAction::Count)]
    allow_experimental_upgrades: u8,
    /// No effect: use --force.
    #[arg(long)]
    ignore_preflight_errors: Vec<String>,
    /// No effect: the node's own credentials are used.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
    /// The cluster's settings from a signed order. The previous release's keelson-order passes this.
    #[arg(long, hide = true)]
    ordered_settings: Option<PathBuf>,
}

impl UpgradeArgs {
    fn file(&self) -> anyhow::Result<configuration::Configuration> {
        ensure!(
            !self.replace || self.config.is_some() || self.patches.is_some(),
            "--replace needs --config or --patches"
        );
        Ok(read_config(self.config.as_deref())?.replacing(self.replace))
    }
}

pub async fn run(command: &UpgradeCommand) -> anyhow::Result<()> {
    match command {
        UpgradeCommand::Apply(args) => apply(args, true).await,
        UpgradeCommand::Node(args) => apply(args, false).await,
        UpgradeCommand::Cluster(args) => super::rollout::upgrade(args).await,
        UpgradeCommand::Plan(args) => {
            let settings = args.paths.node()?;
            let plan = plan(args, &args.file()?, settings.node.control_plane).await?;
            plan.print();
            if settings.node.control_plane {
                let mut rows = vec![["NODE", "CURRENT", "TARGET", "SETTINGS"].map(str::to_owned)];
                let client = api::any_admin(&settings).await?;
                let mut seen = observe::through_api(&client).await?;
                seen.settings_hash = observe::settings_hash(&client, &settings).await;
                let Verdict { nodes, details, .. } = Verdict::of(&seen);
                rows.extend(nodes.into_iter().map(|(name, node)| {
                    let state = details[&name].settings_column();
                    [&name, &node.report.version, keelson_base::version::FULL, state].map(str::to_owned)
                }));
                println!("\n{}", crate::io::output::table(&rows));
            }
            plan.try_settings()?;
            plan.try_on_data(false).await?;
            plan.check_health()?;
            println!(
                "Run 'kubeadm upgrade apply' on one control node, then 'kubeadm upgrade node' on each other node."
            );
            Ok(())
        }
        UpgradeCommand::Rollback(paths) => {
            let _lock = paths.layout().lock()?;
            ensure!(
                upgrade::roll_back(&paths.layout()).await?,
                "no upgrade is in progress on this node"
            );
            Ok(())
        }
    }
}

async fn plan(
    args: &UpgradeArgs,
    file: &configuration::Configuration,
    cluster_wide: bool,
) -> anyhow::Result<Plan> {
    warn_without_effect(&[
        ("certificate-renewal", args.certificate_renewal.is_some()),
        (
            "allow-experimental-upgrades",
            args.allow_experimental_upgrades > 0,
        ),
        (
            "ignore-preflight-errors",
            !args.ignore_preflight_errors.is_empty(),
        ),
        ("kubeconfig", args.kubeconfig.is_some()),
    ]);
    args.target
        .as_deref()
        .map(configuration::validate::version)
        .transpose()?;
    configuration::warn_about_version(args.target.as_deref());
    ensure!(
        !(cluster_wide && args.discard_local_settings),
        "pass --discard-local-settings to 'kubeadm upgrade node'"
    );
    let settings = if cluster_wide {
        args.paths.control_node()?
    } else {
        args.paths.node()?
    };
    let ordered = match &args.ordered_settings {
        Some(path) => Some(serde_json::from_str(&crate::io::files::read(path)?)?),
        None => None,
    };
    let scope = if cluster_wide {
        Scope::Cluster
    } else if args.discard_local_settings {
        Scope::Discard
    } else if args.config.is_some()
        || args.patches.is_some() && !upgrade::local::is_api_ready(&settings).await
    {
        Scope::Local
    } else {
        Scope::Node
    };
    Plan::with_cluster(settings, ordered, file, args.patches.as_deref(), scope).await
}

fn is_done(args: &UpgradeArgs, plan: &Plan) -> bool {
    // A rollout that found work to do backs the cluster up on its first node.
    let is_first_of_rollout = args.ordered_settings.is_some() && plan.is_cluster_wide();
    !args.force && !is_first_of_rollout && plan.is_unchanged()
}

async fn apply(args: &UpgradeArgs, cluster_wide: bool) -> anyhow::Result<()> {
    let file = args.file()?;
    if args.dry_run {
        let plan = plan(args, &file, cluster_wide).await?;
        if is_done(args, &plan) {
            return Box::pin(plan.finish_unchanged(true)).await;
        }
        plan.print();
        return plan.dry_run().await;
    }
    let layout = args.paths.layout();
    let _lock = layout.lock()?;
    if !cluster_wide && (args.config.is_some() || args.patches.is_some()) {
        upgrade::roll_back_for_local_change(&args.paths.node()?).await?;
    } else {
        upgrade::roll_back(&layout).await?;
    }
    let node = args.paths.node()?;
    let limit = args
        .health_timeout
        .unwrap_or(or_seconds(node.node.timeouts.upgrade_manifests, 120));
    if cluster_wide && args.force {
        upgrade::quota::raise_if_exceeded(&node, &file, limit).await?;
    }
    let plan = plan(args, &file, cluster_wide).await?;
    let is_unchanged = is_done(args, &plan);
    if !is_unchanged {
        plan.print();
    }
    if cluster_wide && !args.yes && !args.force {
        super::confirm("upgrade")?;
    }
    if is_unchanged {
        return Box::pin(plan.finish_unchanged(false)).await;
    }
    if args.ordered_settings.is_none() && layout.orders().exists() {
        // An order that is still waiting would undo this upgrade.
        orders::update(&layout, orders::State::void_orders)?;
    }
    plan.apply(limit, args.force).await
}

pub(super) fn read_config(path: Option<&std::path::Path>) -> anyhow::Result<configuration::Configuration> {
    let file = configuration::read_partial(path)?;
    ensure!(
        !file.has("UpgradeConfiguration"),
        "UpgradeConfiguration is not supported; use flags"
    );
    for kind in ["InitConfiguration", "JoinConfiguration", "ResetConfiguration"] {
        if file.has(kind) {
            crate::io::output::warn(format!("{kind} has no effect in an upgrade"));
        }
    }
    if file
        .keelson
        .iter()
        .flat_map(|keelson| keelson.addons.values())
        .any(|addon| addon.enabled.is_some())
    {
        crate::io::output::warn("addons.NAME.enabled is read by init only; use 'kubeadm addon'");
    }
    Ok(file)
}
