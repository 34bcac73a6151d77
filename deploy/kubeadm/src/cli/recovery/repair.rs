//! The flags of `kubeadm repair`.

use std::net::IpAddr;

use anyhow::Context;
use clap::{Args, Subcommand};

use crate::cli::node::LayoutArgs;
use crate::commands::repair::{Goal, Repair};
use crate::commands::{repair, upgrade};
use crate::model::token::Token;
use crate::operations::expiry;
use crate::operations::machine::Machine;
use crate::operations::rollout::turn;
use crate::phase::ranges;

#[derive(Debug, Subcommand)]
pub enum RepairCommand {
    /// Continue with this control node's data after a majority of the control nodes is lost for good
    Quorum {
        /// Continue here although another surviving member may have newer data, or the other control nodes seem to run.
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        common: RepairArgs,
    },
    /// Replace this node's damaged or emptied store member; if it is the only one, recover what is intact
    Member {
        /// The IP address of a control node to copy the data from [default: the known control nodes]
        #[arg(long, value_name = "ADDRESS")]
        from: Option<IpAddr>,
        /// Replace the member although it works.
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        common: RepairArgs,
    },
    /// Replace this node's expired certificates
    Certificates {
        /// On a worker, a bootstrap token from 'kubeadm token create'.
        #[arg(long)]
        token: Option<Token>,
        #[command(flatten)]
        common: RepairArgs,
    },
    /// Move this node to a new IP address
    Address {
        /// The new address [default: the recorded one while the machine has it, otherwise detected]
        #[arg(long)]
        address: Option<IpAddr>,
        #[command(flatten)]
        common: RepairArgs,
    },
}

#[derive(Args, Debug)]
pub struct RepairArgs {
    /// Print what would be done without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    paths: LayoutArgs,
}

pub async fn run(command: RepairCommand) -> anyhow::Result<()> {
    let (RepairCommand::Quorum { common, .. }
    | RepairCommand::Member { common, .. }
    | RepairCommand::Certificates { common, .. }
    | RepairCommand::Address { common, .. }) = &command;
    let (paths, dry_run) = (&common.paths, common.dry_run);
    let engine = upgrade::lock_for_repair(&Machine, &paths.layout(), dry_run).await?;
    let goal = match command {
        RepairCommand::Quorum { force, .. } => Goal::Quorum { force },
        RepairCommand::Member { from, force, .. } => Goal::Member { from, force },
        RepairCommand::Certificates { ref token, .. } => {
            return expiry::repair(&paths.node()?, token.as_ref(), dry_run).await;
        }
        RepairCommand::Address { address, .. } => {
            let settings = paths.node()?;
            if settings.node.control_plane {
                ranges::warn_about_overlaps(&settings);
            }
            let detect = || repair::address::current(&settings).context("pass --address");
            Goal::Address(address.map_or_else(detect, Ok)?)
        }
    };
    let mut repair = Repair {
        settings: match goal {
            Goal::Address(_) => paths.node()?,
            _ => paths.control_node()?,
        },
        goal,
    };
    if matches!(goal, Goal::Address(_)) {
        repair::address::follow_second_address(&mut repair.settings);
    }
    let _turn = match dry_run || matches!(goal, Goal::Quorum { .. }) {
        true => None,
        false => turn::take(&repair.settings).await?,
    };
    engine.run(&mut repair).await?;
    if !engine.is_dry_run() {
        repair.report(&Machine);
    }
    Ok(())
}
