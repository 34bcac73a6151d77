//! Settings of the node and the cluster, their validation, and the paths and names that follow from them.

pub mod addons;
pub(crate) mod adoption;
pub(crate) mod backup_target;
pub(crate) mod changes;
pub(crate) mod checks;
pub mod cluster;
pub mod configuration;
pub mod encryption;
pub(crate) mod hardening;
pub(crate) mod images;
pub mod layout;
pub(crate) mod manifests;
pub(crate) mod merge;
pub(crate) mod network;
pub(crate) mod orders;
pub(crate) mod owned;
pub mod patches;
pub(crate) mod permissions;
pub(crate) mod registries;
pub(crate) mod rotation;
pub mod sealing;
pub mod servers;
pub mod service_manager;
pub mod settings;
pub mod store;
pub mod token;
