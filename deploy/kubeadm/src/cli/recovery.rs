//! The top-level commands that back up, restore and repair a cluster.

mod repair;

use clap::Subcommand;

use super::node::LayoutArgs;
use super::{backup, backup_target};
use crate::operations::machine::Machine;

#[derive(Debug, Subcommand)]
pub enum RecoveryCommand {
    /// Save the cluster's objects and keys to a file
    Backup(backup::BackupArgs),
    /// Send encrypted backups to S3-compatible storage, and list them
    #[command(subcommand)]
    BackupTarget(backup_target::BackupTargetCommand),
    /// Make this machine the only control node of a backed-up cluster
    Restore(Box<backup::RestoreArgs>),
    /// Repair this node after an accident
    #[command(subcommand)]
    Repair(repair::RepairCommand),
    /// Point this worker at a control plane that has moved
    Reconnect {
        /// HOST:PORT of an API server
        endpoint: String,
        #[command(flatten)]
        paths: LayoutArgs,
    },
    /// Remove a control node that is permanently lost
    RemoveControlNode {
        /// The node's name
        name: String,
        #[command(flatten)]
        paths: LayoutArgs,
    },
}

pub async fn run(command: RecoveryCommand) -> anyhow::Result<()> {
    match command {
        RecoveryCommand::Backup(args) => backup::save(args).await,
        RecoveryCommand::BackupTarget(command) => backup_target::run(command).await,
        RecoveryCommand::Restore(args) => backup::restore(*args).await,
        RecoveryCommand::Repair(command) => repair::run(command).await,
        RecoveryCommand::Reconnect { endpoint, paths } => {
            let _lock = crate::commands::upgrade::lock_for_repair(&Machine, &paths.layout(), false).await?;
            crate::commands::restore::reconnect(paths.node()?, &endpoint).await
        }
        RecoveryCommand::RemoveControlNode { name, paths } => {
            crate::commands::reset::membership::remove(&paths.control_node()?, &name).await
        }
    }
}
