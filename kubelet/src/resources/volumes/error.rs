//! Errors of setting up and removing volumes. The texts appear in events and follow upstream's.

use super::{claims, csi, filesystem, iscsi, nfs, payload, pod_certificates, tokens, trust_bundles};
use keelson_base::error::chain;
use std::io;
use std::path::PathBuf;

/// Why a volume cannot be set up or removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{}", chain(.0))]
    Api(#[from] kube::Error),
    #[error("error processing PVC {}: {}", .0, chain(.1))]
    ClaimUnreadable(String, kube::Error),
    #[error(transparent)]
    Claim(#[from] claims::Error),
    #[error("a volume is still being formatted, mounted or given its fsGroup")]
    StillChanging,
    #[error("{0}")]
    VolumeMode(String),
    #[error("{0} \"{1}\" not found")]
    NotFound(&'static str, String),
    #[error("{0}")]
    ObjectUnavailable(String),
    #[error("configmap {0}")]
    ConfigMap(payload::Error),
    #[error(transparent)]
    Payload(#[from] payload::Error),
    #[error(transparent)]
    TooMany(#[from] crate::resources::shares::Exceeded),
    #[error(transparent)]
    Token(#[from] tokens::Error),
    #[error("{0} volumes are not supported by this kubelet; use a CSI driver")]
    Unsupported(String),
    #[error(transparent)]
    TrustBundle(#[from] trust_bundles::Error),
    #[error(transparent)]
    PodCertificate(#[from] pod_certificates::Error),
    #[error("hostPath type check failed: {0} is not {1}")]
    HostPathType(String, &'static str),
    #[error("no matching NodeSelectorTerms")]
    NodeAffinity,
    #[error("mount options are not supported for this volume type")]
    MountOptions,
    #[error("path {0:?} does not exist")]
    MissingPath(String),
    #[error(transparent)]
    Filesystem(#[from] filesystem::Error),
    #[error(transparent)]
    Program(#[from] crate::system::program::Error),
    #[error("applyFSGroup failed for vol {0}: {1}")]
    FsGroup(String, io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Path(PathBuf, io::Error),
    #[error(transparent)]
    Csi(#[from] csi::Error),
    #[error(transparent)]
    Iscsi(#[from] iscsi::Error),
    #[error(transparent)]
    Nfs(#[from] nfs::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}
