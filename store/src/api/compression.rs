//! Changes the cluster's compression setting.

use keelson_store_mvcc::ApiError;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::compression::Compression;

use super::Api;

/// Why the setting was not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("member {0:x} cannot read compressed data: upgrade it first")]
    Outdated(u64),
    #[error("member {0:x} does not answer: all members must confirm that they read compressed data")]
    Unreachable(u64),
    #[error(transparent)]
    Api(#[from] ApiError),
}

impl Api {
    /// Replicates the setting. Turning it on needs the confirmation of every member, learners included.
    pub(crate) async fn set_compression(&self, setting: Compression, version: &str) -> Result<(), Refusal> {
        if setting == Compression::On {
            self.linearize().await?;
            let members = self.shared.state.read().members().list();
            for member in members.iter().filter(|member| member.id != self.shared.member_id) {
                match self.leader.reads_compressed(member.id).await {
                    Ok(true) => {}
                    Ok(false) => return Err(Refusal::Outdated(member.id)),
                    Err(_) => return Err(Refusal::Unreachable(member.id)),
                }
            }
        }
        self.command(&Caller::default(), setting.command(version)).await?;
        tracing::info!(compression = setting.name(), "changed the cluster's setting");
        Ok(())
    }
}
