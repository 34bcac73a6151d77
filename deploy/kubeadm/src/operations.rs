//! Steps that involve the cluster through its API. Commands, phases and the agent share them.

pub mod addons;
pub mod api;
pub mod backup;
pub mod cluster;
pub mod discovery;
pub mod encryption;
pub mod legacy;
pub mod shared_keys;
pub mod status;
pub mod tokens;
