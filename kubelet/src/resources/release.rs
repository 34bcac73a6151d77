//! Releases what a stopped pod holds on the node.

use crate::resources::cpus::Cpus;
use crate::resources::devices;
use crate::resources::devices::claims::Claims;
use crate::resources::volumes::{self, Volumes};

/// A stopped pod still holds something.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Claims(#[from] devices::Error),
    #[error(transparent)]
    Volumes(#[from] volumes::Error),
}

/// Releases a stopped pod's CPUs, claims and volumes. Removing its directory frees its devices and user ids.
pub(crate) async fn release(
    pod_uid: &str,
    cpus: Option<&Cpus>,
    claims: &Claims,
    volumes: &Volumes,
) -> Result<(), Error> {
    if let Some(cpus) = cpus {
        cpus.release(pod_uid);
    }
    super::activity::claim_operation("UnprepareResources", claims.unprepare(pod_uid)).await?;
    Ok(volumes.tear_down(pod_uid).await?)
}
