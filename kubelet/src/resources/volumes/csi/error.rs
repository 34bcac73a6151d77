//! Errors of CSI registration and volume operations. The texts appear in events and follow upstream's.

use super::mounter::NotAttached;
use crate::resources::volumes::tokens;
use keelson_base::error::chain;
use std::io;
use std::path::PathBuf;

/// Why a driver is refused or an operation on a volume failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}", crate::resources::cri::describe(.0))]
    Rpc(#[from] tonic::Status),
    #[error("{}", chain(.0))]
    Api(#[from] kube::Error),
    #[error("highest supported version reported by driver is {}, must be v1.x", .0.join(", "))]
    OldVersion(Vec<String>),
    #[error("could not find a highest supported version from versions ([{}]) reported by this driver", .0.join(" "))]
    NoVersion(Vec<String>),
    #[error("validation failed for CSI Driver {driver} at endpoint {}: {source}", .endpoint.display())]
    Invalid {
        driver: String,
        endpoint: PathBuf,
        source: Box<Error>,
    },
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NotRegistered(String),
    #[error("error adding CSI driver node info: driverNodeID must not be empty")]
    NoNodeId,
    #[error(
        "detected topology value collision: driver reported {key:?}:{value:?} but existing label is {key:?}:{old:?}"
    )]
    Topology { key: String, value: String, old: String },
    #[error("error updating CSINode {}: {}", .0, chain(.1))]
    CsiNode(String, kube::Error),
    #[error("volume mode {mode:?} not supported by driver {driver} (no CSIDriver object)")]
    NoDriverObject { mode: &'static str, driver: String },
    #[error("volume mode {mode:?} not supported by driver {driver} (only supports {supported:?})")]
    Lifecycle {
        mode: &'static str,
        driver: String,
        supported: Vec<String>,
    },
    #[error(transparent)]
    NotAttached(#[from] NotAttached),
    #[error("volume {volume} has GET error for volume attachment {name}: {}", chain(.source))]
    AttachmentUnreadable {
        volume: String,
        name: String,
        source: kube::Error,
    },
    #[error("volume attachment {0} is not attached")]
    AttachmentPending(String),
    #[error("Node has reached its volume attachment limit, rejecting pod")]
    AttachmentLimit,
    #[error("volume attachment is being deleted")]
    AttachmentDeleted,
    #[error("fetching {field} {secret} failed: {source}")]
    Secret {
        field: String,
        secret: String,
        source: Box<Error>,
    },
    #[error("the value of {0} is not valid UTF-8")]
    NotText(String),
    #[error(transparent)]
    Token(#[from] tokens::Error),
    #[error("applyFSGroup failed for vol {0}: {1}")]
    FsGroup(String, io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Path(PathBuf, io::Error),
    #[error("failed to save volume info data: {}: {}", .0.display(), .1)]
    Save(PathBuf, io::Error),
    #[error("failed to clean mount dir {}: {}", .0.display(), .1)]
    Clean(PathBuf, io::Error),
    #[error("the staged volume {} is also mounted at {}", .0.display(), .1.join(", "))]
    Referenced(PathBuf, Vec<String>),
    #[error("UnmountVolume.TearDown failed for volume {0:?} : {1}")]
    TearDown(String, Box<Error>),
}

/// Whether the driver has given up on a call. After other errors it may still be working on it.
pub(super) fn is_final(failure: &tonic::Status) -> bool {
    use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
    // An error with a source comes from the connection, not from the driver.
    std::error::Error::source(failure).is_none()
        && !matches!(
            failure.code(),
            Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unavailable
        )
}
