//! Mounts the file system of a `local` volume whose path is a block device, formats a blank one, and grows it.
//!
//! Each pod has its own mount of the device, so the last pod's teardown frees it.

use super::filesystem::{self, Filesystem};
use super::{Error, layout, mount};
use crate::resources::threads::Change;
use k8s_openapi::api::core::v1::PersistentVolume;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

/// A block device that is used as a file system.
#[derive(Clone)]
pub(super) struct LocalDevice {
    path: String,
    pub(super) number: u64,
    filesystem: Filesystem,
}

impl LocalDevice {
    /// `None` for any other kind of volume.
    pub(super) async fn of(volume: &PersistentVolume) -> Option<Self> {
        let local = volume
            .spec
            .as_ref()?
            .local
            .as_ref()
            .filter(|_| !super::claims::is_block(volume))?;
        let meta = tokio::fs::metadata(&local.path).await.ok()?;
        meta.file_type().is_block_device().then(|| Self {
            path: local.path.clone(),
            number: meta.rdev(),
            filesystem: Filesystem {
                kind: local.fs_type.clone().filter(|kind| !kind.is_empty()),
                options: super::claims::mount_options(volume).to_vec(),
                // The kernel refuses to mount a device both ways, so only each pod's mount point becomes read-only.
                read_only: false,
            },
        })
    }
}

#[derive(Default)]
pub(super) struct LocalDevices {
    /// One for each device of the node that was used, by its number.
    locks: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<()>>>>,
    /// The uids of the pods with a `local` volume that the kubelet expands.
    pub(super) users: Mutex<BTreeSet<String>>,
}

impl LocalDevices {
    /// Grows the file system that is mounted on `target` to the size of the device.
    pub(super) async fn grow(&self, device: LocalDevice, target: &Path) -> Result<(), Error> {
        let lock = self.locks.lock().entry(device.number).or_default().clone();
        let target = target.to_owned();
        // A task of its own, because the pod's deletion must not interrupt it.
        let task = tokio::spawn(async move {
            let _guard = lock.lock().await;
            filesystem::grow(&device.path, &target).await
        });
        Ok(task.await??)
    }

    /// Mounts the device on `target`, unless that is done.
    pub(super) async fn mount(
        &self,
        pod_uid: &str,
        device: LocalDevice,
        target: &Path,
        read_only: bool,
    ) -> Result<(), Error> {
        let (lock, target) = (
            self.locks.lock().entry(device.number).or_default().clone(),
            target.to_owned(),
        );
        let change = Change::begin(pod_uid);
        // A task of its own, because the pod's deletion must not interrupt mkfs or fsck.
        let task = tokio::spawn(async move {
            let _change = change;
            let _guard = lock.lock().await;
            if !mount::has_mounts_below(&target).await? {
                if read_only && filesystem::probe(&device.path).await?.is_none() {
                    return Err(filesystem::Error::Unformatted.into());
                }
                layout::create_private(&target)?;
                device.filesystem.mount(&device.path, &target).await?;
            }
            Ok(mount::off_thread(move || mount::ensure_bound(&target, &target, read_only)).await?)
        });
        task.await?
    }
}
