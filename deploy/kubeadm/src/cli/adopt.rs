//! The flags of `kubeadm adopt`.

use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};

use crate::commands::adopt::{self, apply, finish, plan, rollback};
use crate::io::output::say;
use crate::model::adoption::{self, Adoption};
use crate::model::layout::Layout;

#[derive(Debug, Subcommand)]
pub enum AdoptCommand {
    /// List what adopting this node would change, and what prevents it
    Plan(PlanArgs),
    /// Replace upstream's components on this node; its containers keep running
    Apply {
        #[command(flatten)]
        plan: PlanArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Return this node to upstream's components
    Rollback(ChangeArgs),
    /// Move from etcd to kube-store and end the adoption on all nodes; this cannot be undone
    Finish {
        /// Do not ask for confirmation.
        #[arg(short, long)]
        yes: bool,
        /// Run the checks and time a trial conversion, but change no node.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Args, Debug)]
pub struct PlanArgs {
    /// The pod network's address range, if kubeadm-config has no podSubnet.
    #[arg(long)]
    pod_network_cidr: Option<String>,
    /// Checks whose errors are shown as warnings, or 'all'.
    #[arg(long, value_delimiter = ',')]
    ignore_preflight_errors: Vec<String>,
}

#[derive(Args, Debug)]
pub struct ChangeArgs {
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// How long each component has to become healthy.
    #[arg(long, default_value = "4m", value_parser = keelson_machinery::time::parse_std_duration)]
    health_timeout: Duration,
}

async fn make_plan(args: PlanArgs) -> anyhow::Result<Adoption> {
    Box::pin(plan::run(&plan::Request {
        pod_cidr: args.pod_network_cidr,
        ignored: args.ignore_preflight_errors,
    }))
    .await
}

fn confirm_unless(yes: bool) -> anyhow::Result<()> {
    if yes { Ok(()) } else { super::confirm("adopt") }
}

pub async fn run(command: AdoptCommand) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "this command needs root");
    let layout = Layout::default();
    // A plan lends access to files while it tries the units.
    let _lock = (!matches!(command, AdoptCommand::Plan(_)) || !adoption::is_unfinished(&layout))
        .then(|| layout.lock())
        .transpose()?;
    match (command, adopt::load(&layout)?) {
        (AdoptCommand::Plan(args), None) => make_plan(args)
            .await
            .map(|_| say("adopt", "Nothing blocks 'kubeadm adopt apply' on this node")),
        (AdoptCommand::Plan(_), Some(adoption)) => {
            say(
                "adopt",
                format!("{}: {}", adoption.settings.node.name, adoption.stage.advice()),
            );
            Ok(())
        }
        (AdoptCommand::Apply { plan, change }, None) => {
            let mut adoption = make_plan(plan).await?;
            confirm_unless(change.yes)?;
            apply::begin(&mut adoption)?;
            apply::run(&adoption, change.health_timeout).await
        }
        (AdoptCommand::Apply { change, .. }, Some(adoption)) => {
            apply::run(&adoption, change.health_timeout).await
        }
        (AdoptCommand::Rollback(_), None) => rollback::clean_up(&layout).await,
        (AdoptCommand::Rollback(change), Some(adoption)) => {
            confirm_unless(change.yes)?;
            rollback::run(&adoption, change.health_timeout).await
        }
        (AdoptCommand::Finish { yes, dry_run }, found) => {
            let adoption = found.context("this node has no unfinished adoption")?;
            finish::run(&adoption, dry_run, || confirm_unless(yes)).await
        }
    }
}
