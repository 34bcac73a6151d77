//! The replicated setting that decides whether members compress what they write. Both forms are always read.
//!
//! It is the build metadata of the cluster version, as in `3.6.0+zstd`. 0.2.0 stores that text without reading it, so
//! the setting stays correct on such a member, whereas a new kind of command would stop it.

use keelson_store_disk::Engine;

use crate::backend::ReadError;
use crate::command::{ClusterVersion, Op};
use crate::rows::Table;

/// The row of `Table::Cluster` that holds the version.
pub(crate) const VERSION_KEY: &[u8] = b"clusterVersion";

/// The setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    /// Off, and never chosen.
    Unset,
    Off,
    On,
}

impl Compression {
    /// The command that selects this setting in a cluster of a version. `Unset` changes no earlier choice.
    pub fn command(self, version: &str) -> Op {
        let version = format!("{version}{}", self.suffix());
        Op::ClusterVersion(ClusterVersion { version })
    }

    /// The name that users see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unset => "unset",
            Self::Off => "off",
            Self::On => "on",
        }
    }

    /// The setting in a stored cluster version.
    pub(crate) fn of(version: &[u8]) -> Self {
        [Self::On, Self::Off]
            .into_iter()
            .find(|setting| version.ends_with(setting.suffix().as_bytes()))
            .unwrap_or(Self::Unset)
    }

    /// The length of a stored cluster version without its setting.
    pub(crate) fn version_len(version: &[u8]) -> usize {
        version.len() - Self::of(version).suffix().len()
    }

    /// The setting as of an engine's last batch.
    pub(crate) fn stored(engine: &dyn Engine) -> Result<Self, ReadError> {
        let version = engine.get(&Table::Cluster.key(VERSION_KEY))?;
        Ok(Self::of(&version.unwrap_or_default()))
    }

    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Unset => "",
            Self::Off => "+plain",
            Self::On => "+zstd",
        }
    }
}
