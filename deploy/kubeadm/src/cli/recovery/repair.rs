//! The flags of `kubeadm repair`.

use std::net::IpAddr;

use clap::{Args, Subcommand};

use crate::cli::node::LayoutArgs;
use crate::commands::{repair, upgrade};
use crate::model::token::Token;
use crate::operations::expiry;
use crate::phases::worker_address;

#[derive(Debug, Subcommand)]
pub enum RepairCommand {
    /// Continue with this control node's data after a majority of the control nodes is lost for good
    Quorum {
        /// Continue here although another surviving member may have newer data.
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

impl RepairArgs {
    fn lock(&self) -> anyhow::Result<Option<std::fs::File>> {
        upgrade::lock_for_repair(&self.paths.layout(), self.dry_run)
    }
}

pub async fn run(command: RepairCommand) -> anyhow::Result<()> {
    match command {
        RepairCommand::Quorum { force, common } => {
            let _lock = common.lock()?;
            repair::quorum::run(common.paths.control_node()?, force, common.dry_run).await
        }
        RepairCommand::Member { from, force, common } => {
            let _lock = common.lock()?;
            repair::member::run(common.paths.control_node()?, from, force, common.dry_run).await
        }
        RepairCommand::Certificates { token, common } => {
            let _lock = common.lock()?;
            expiry::repair(&common.paths.node()?, token.as_ref(), common.dry_run).await
        }
        RepairCommand::Address { address, common } => {
            let _lock = common.lock()?;
            let settings = common.paths.node()?;
            match settings.node.control_plane {
                true => repair::address::run(settings, address, common.dry_run).await,
                false => worker_address::change(settings, address, common.dry_run).await,
            }
        }
    }
}
