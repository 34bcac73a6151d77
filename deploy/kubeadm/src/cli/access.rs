//! The top-level commands that manage keys and access.

use clap::Subcommand;

use super::node::LayoutArgs;

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Manage the encryption of Secrets at rest
    #[command(subcommand)]
    Encryption(EncryptionCommand),
}

#[derive(Debug, Subcommand)]
pub enum EncryptionCommand {
    /// Replace the key on all control nodes and re-encrypt every Secret
    Rotate(LayoutArgs),
}

pub async fn run(command: AccessCommand) -> anyhow::Result<()> {
    match command {
        AccessCommand::Encryption(EncryptionCommand::Rotate(paths)) => {
            crate::operations::encryption::rotate(&paths.control_node()?).await
        }
    }
}
