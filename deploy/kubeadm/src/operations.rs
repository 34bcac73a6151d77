//! Steps that involve the cluster through its API. Commands, phases and the agent share them.

pub mod addons;
pub mod api;
pub mod backup;
pub mod cluster;
pub(crate) mod compression;
pub(crate) mod diagnose;
pub mod discovery;
pub(crate) mod drain;
pub mod encryption;
pub(crate) mod expiry;
pub(crate) mod expulsion;
pub(crate) mod firewall;
pub(crate) mod image_transfer;
pub mod legacy;
pub(crate) mod machine;
pub(crate) mod manifests;
pub(crate) mod owned;
pub(crate) mod registries;
pub(crate) mod rights;
pub(crate) mod rollout;
pub mod shared_keys;
pub(crate) mod sign_in;
pub mod status;
pub mod tokens;
pub(crate) mod transfer;
pub(crate) mod versions;
