//! The top-level commands that manage keys and access.

use clap::Subcommand;

use super::node::LayoutArgs;
use crate::operations::expulsion;

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Manage the encryption of Secrets at rest
    #[command(subcommand)]
    Encryption(EncryptionCommand),
    /// Revoke a worker's credentials, delete its Node and pods, and keep it from registering again
    Expel {
        /// The node's name
        name: String,
        #[command(flatten)]
        paths: LayoutArgs,
    },
    /// Allow an expelled worker's name and certificates again
    Readmit {
        /// The node's name
        name: String,
        #[command(flatten)]
        paths: LayoutArgs,
    },
}

#[derive(Debug, Subcommand)]
pub enum EncryptionCommand {
    /// Replace the key on all control nodes and re-encrypt every Secret
    Rotate(LayoutArgs),
}

pub async fn run(command: AccessCommand) -> anyhow::Result<()> {
    match command {
        AccessCommand::Expel { name, paths } => expulsion::expel(&paths.control_node()?, &name).await,
        AccessCommand::Readmit { name, paths } => expulsion::readmit(&paths.control_node()?, &name).await,
        AccessCommand::Encryption(EncryptionCommand::Rotate(paths)) => {
            crate::operations::encryption::rotate(&paths.control_node()?).await
        }
    }
}
