//! Observes what the node, the pods' cgroup and the runtime's file systems have left.

use super::usage;
use crate::resources::cgroups::Cgroups;
use crate::resources::cri::Cri;
use crate::resources::node_settings::Settings;
use crate::rules::eviction::pressure::{Deficit, Scope};
use crate::rules::eviction::rank::Parts;
use crate::settings::thresholds::{Left, Signal};
use crate::system::machine;
use keelson_proto::cri::v1::FilesystemUsage;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directories that hold the pods' files.
#[derive(Clone, Debug)]
pub(crate) struct Directories {
    pub root: PathBuf,
    pub logs: PathBuf,
    pub images: PathBuf,
    pub layers: PathBuf,
}

impl Directories {
    /// Assumes that the writable layers are beside the images, until [`Self::locate_layers`] has run.
    pub(crate) fn new(root: &Path, logs: &str, images: &Path) -> Self {
        Self {
            root: root.into(),
            logs: logs.into(),
            images: images.into(),
            layers: images.into(),
        }
    }

    /// As [`Self::new`], with what the kubelet knew at its start.
    pub(crate) fn assumed(settings: &Settings) -> Self {
        Self::new(&settings.root_dir, &settings.pod_logs_dir, &settings.image_root)
    }

    /// Asks the runtime where the images and the writable layers are. CRI-O can keep them apart.
    pub(crate) async fn locate_layers(&mut self, cri: &Cri) -> Result<(), tonic::Status> {
        let info = cri.image_fs_info().await?;
        let first = |reported: Vec<FilesystemUsage>| {
            let mut paths = reported
                .into_iter()
                .filter_map(|usage| Some(PathBuf::from(usage.fs_id?.mountpoint)));
            paths.find(|path| path.exists())
        };
        // The runtime may not have answered when the kubelet started.
        self.images = first(info.image_filesystems).unwrap_or_else(|| self.images.clone());
        self.layers = first(info.container_filesystems).unwrap_or_else(|| self.images.clone());
        Ok(())
    }

    /// Reads every signal in every scope.
    pub(crate) fn observe(&self, memory_bytes: i64, cgroups: &Cgroups) -> Vec<(Scope, Left)> {
        let mut observed = vec![
            (
                Scope::Node,
                usage::left_of(memory_bytes, &self.root, &self.images),
            ),
            (Scope::Pods, cgroups.left_for_pods()),
        ];
        if !share_space(&self.layers, &self.images) && !share_space(&self.layers, &self.root) {
            let left = Left {
                nodefs: machine::filesystem(&self.layers),
                ..Left::default()
            };
            observed.push((Scope::Containers, left));
        }
        observed
    }

    /// A directory on the file system that is short; none for memory and PIDs.
    pub(super) fn short_of(&self, deficit: &Deficit) -> Option<&Path> {
        match (deficit.scope, deficit.shortage.signal) {
            (_, Signal::Memory | Signal::Pids) => None,
            (_, Signal::ImageFs | Signal::ImageFsInodes) => Some(&self.images),
            (Scope::Containers, _) => Some(&self.layers),
            _ => Some(&self.root),
        }
    }

    /// The files whose removal would reduce one of the deficits.
    pub(super) fn parts(&self, deficits: &[Deficit]) -> Parts {
        let counts = |directory: &Path| {
            let mut short = deficits.iter().filter_map(|deficit| self.short_of(deficit));
            short.any(|short| share_space(short, directory))
        };
        Parts {
            images: counts(&self.images),
            layers: counts(&self.layers),
            logs: counts(&self.logs),
            volumes: counts(&self.root),
        }
    }
}

/// Subvolumes of btrfs and datasets of ZFS have device numbers of their own, but report the same free space.
fn share_space(a: &Path, b: &Path) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|meta| meta.dev()).ok();
    let available = |path: &Path| machine::filesystem(path).bytes_available;
    device(a) == device(b) || available(a) == available(b)
}
