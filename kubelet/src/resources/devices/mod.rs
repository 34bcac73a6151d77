//! Devices for containers, from device plugins and from ResourceClaims.
//!
//! What a pod holds is recorded in its directory before a container uses it, so a restarted kubelet knows it.

pub mod assignment;
pub mod claims;
mod connection;
pub(crate) mod health;
pub mod plugins;

/// The deadline of a call to a plugin.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(45);

/// Why a plugin is refused or a device is not available.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the plugin must support API version {0}")]
    Version(&'static str),
    #[error("the ResourceName {0:?} is invalid")]
    ResourceName(String),
    #[error("too many device plugin resources are registered")]
    TooManyResources,
    #[error("no plugin is registered for {0}")]
    NotRegistered(String),
    #[error(
        "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
    )]
    Unavailable {
        resource: String,
        requested: usize,
        available: usize,
    },
    #[error("the plugin for {0} returned no result")]
    NoResult(String),
    #[error("ResourceClaim {0}: {1}")]
    Claim(String, String),
    #[error("{}", crate::resources::cri::describe(.0))]
    Plugin(#[from] tonic::Status),
    #[error("cannot read a ResourceClaim: {0}")]
    Api(#[from] kube::Error),
    #[error("cannot access the device checkpoint: {0}")]
    Checkpoint(#[from] std::io::Error),
}
