//! iSCSI volumes: each LUN is mounted once per node and bind-mounted into its pods' directories.
//!
//! A pod's LUNs are checkpointed before the first login, and stay in `volumesInUse` until their disks are removed.

mod disk;
mod initiator;
mod source;

pub use source::Source;

use super::{filesystem, mount, pod_dir};
use crate::system::{checkpoint, program};
use initiator::Credentials;
use parking_lot::Mutex;
use source::Lun;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use tokio::sync::{OwnedMutexGuard, watch};

/// The plugin's directory among a pod's volumes.
pub const DIRECTORY: &str = "kubernetes.io~iscsi";
const CHECKPOINT: &str = "iscsi.json";

/// The name of the target, and the number of the LUN.
type Disk = (String, i32);
type TargetLock = Arc<tokio::sync::Mutex<()>>;

/// Why a volume could not be set up or released.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid iSCSI name or portal {0:?}")]
    InvalidName(String),
    #[error("cannot use the value of {0} in the CHAP Secret")]
    Credential(String),
    #[error("the target offers no disk as LUN {0}")]
    NoDisk(i32),
    #[error("/dev/{0} is still in use on the node")]
    Busy(String),
    #[error(transparent)]
    Filesystem(#[from] filesystem::Error),
    #[error(transparent)]
    Program(#[from] program::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// The iSCSI volumes of one node; clones share them.
#[derive(Clone)]
pub struct Iscsi {
    root: PathBuf,
    /// By pod uid.
    luns: watch::Sender<BTreeMap<String, Vec<Lun>>>,
    /// The disks with a file system that the pod writes to, by pod uid.
    written: Arc<Mutex<BTreeMap<String, BTreeSet<Disk>>>>,
    /// One lock per target, because its LUNs share sessions.
    targets: Arc<Mutex<BTreeMap<String, TargetLock>>>,
}

impl Iscsi {
    pub fn new(root: PathBuf) -> Self {
        Iscsi {
            root,
            luns: watch::Sender::default(),
            written: Arc::default(),
            targets: Arc::default(),
        }
    }

    /// Reads the checkpoints. This must precede the first node status, or a volume in use could go to another node.
    pub fn restore(&self) -> io::Result<()> {
        self.luns.send_replace(
            checkpoint::read_all_pods(&self.root, CHECKPOINT)?
                .into_iter()
                .collect(),
        );
        Ok(())
    }

    /// The names for the node's `volumesInUse`.
    pub fn in_use(&self) -> BTreeSet<String> {
        self.luns
            .borrow()
            .values()
            .flatten()
            .map(|lun| lun.name.clone())
            .collect()
    }

    /// Signals changes of `in_use`.
    pub fn subscribe(&self) -> watch::Receiver<impl Send + Sync + use<>> {
        self.luns.subscribe()
    }

    fn of_pod(&self, pod_uid: &str) -> Vec<Lun> {
        self.luns.borrow().get(pod_uid).cloned().unwrap_or_default()
    }

    /// Records that a pod uses a volume.
    pub fn reserve(&self, pod_uid: &str, source: &Source) -> Result<(), Error> {
        source.lun.validate()?;
        if source.filesystem.as_ref().is_some_and(|own| !own.read_only) {
            let disk = (source.lun.iqn.clone(), source.lun.number);
            self.written
                .lock()
                .entry(pod_uid.into())
                .or_default()
                .insert(disk);
        }
        let mut luns = self.of_pod(pod_uid);
        if !luns.contains(&source.lun) {
            luns.push(source.lun.clone());
            checkpoint::write(&pod_dir(&self.root, pod_uid).join(CHECKPOINT), &luns)?;
            self.luns
                .send_modify(|all| drop(all.insert(pod_uid.into(), luns)));
        }
        Ok(())
    }

    /// The uids of the other pods that have a disk whose file system this pod writes to, inline or through a claim.
    pub(super) fn sharers(&self, pod_uid: &str) -> Vec<String> {
        let own = self.written.lock().get(pod_uid).cloned().unwrap_or_default();
        let is_own = |lun: &Lun| own.contains(&(lun.iqn.clone(), lun.number));
        let all = self.luns.borrow();
        let sharers = all
            .iter()
            .filter(|(uid, luns)| *uid != pod_uid && luns.iter().any(is_own));
        sharers.map(|(uid, _)| uid.clone()).collect()
    }

    /// Attaches a reserved volume. Returns its mount point, or the device of a raw block volume.
    pub async fn stage(&self, source: Source, credentials: Credentials) -> Result<PathBuf, Error> {
        let (lock, dir) = (self.lock(&source.lun).await, self.mount_point(&source.lun));
        // In a task of its own, so that deleting the pod cannot interrupt mkfs or fsck.
        let task = tokio::spawn(async move {
            let _lock = lock;
            let Some(filesystem) = &source.filesystem else {
                return disk::attach(&source, &credentials).await.map(PathBuf::from);
            };
            if !mount::has_mounts_below(&dir).await? {
                let device = disk::attach(&source, &credentials).await?;
                fs::create_dir_all(&dir)?;
                filesystem.mount(&device, &dir).await?;
            } else {
                filesystem.remount(&dir).await?;
            }
            Ok(dir)
        });
        task.await?
    }

    /// Detaches the volumes that only this pod used. Its own mounts must be gone.
    pub async fn release(&self, pod_uid: &str) -> Result<(), Error> {
        self.written.lock().remove(pod_uid);
        for lun in self.of_pod(pod_uid) {
            let _lock = self.lock(&lun).await;
            let mut remaining = self.luns.borrow().clone();
            forget(&mut remaining, pod_uid, &lun);
            let others: Vec<Lun> = remaining.into_values().flatten().collect();
            if others.iter().all(|other| other.name != lun.name) {
                let dir = self.mount_point(&lun);
                tokio::task::spawn_blocking(move || unmount(&dir)).await??;
            }
            // Volumes with different names can reach one disk through different spellings of its portal.
            if others
                .iter()
                .all(|other| (&other.iqn, other.number) != (&lun.iqn, lun.number))
            {
                disk::detach(&lun).await?;
            }
            self.luns.send_modify(|all| forget(all, pod_uid, &lun));
        }
        Ok(())
    }

    fn mount_point(&self, lun: &Lun) -> PathBuf {
        self.root
            .join("plugins/kubernetes.io/iscsi")
            .join(source::short_hash(&lun.name))
    }

    async fn lock(&self, lun: &Lun) -> OwnedMutexGuard<()> {
        self.targets.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
        let lock = self.targets.lock().entry(lun.iqn.clone()).or_default().clone();
        lock.lock_owned().await
    }
}

fn forget(all: &mut BTreeMap<String, Vec<Lun>>, pod_uid: &str, lun: &Lun) {
    if let Some(own) = all.get_mut(pod_uid) {
        own.retain(|other| other != lun);
    }
    all.retain(|_, luns| !luns.is_empty());
}

fn unmount(dir: &Path) -> io::Result<()> {
    mount::unmount_below(dir)?;
    if dir.exists() { fs::remove_dir(dir) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_finds_the_earlier_user_of_its_disk_after_a_restart() {
        let source = |portal: &str, lun: i32, read_only: bool| {
            let mut source = serde_json::json!({"targetPortal": portal, "iqn": "iqn.x", "lun": lun});
            source["readOnly"] = read_only.into();
            Source::inline(serde_json::from_value(source).unwrap())
        };
        for (lun, read_only, count) in [(0, false, 1), (0, true, 0), (1, false, 0)] {
            let root = tempfile::tempdir().unwrap();
            Iscsi::new(root.path().into())
                .reserve("old", &source("127.0.0.1", 0, false))
                .unwrap();
            let restarted = Iscsi::new(root.path().into());
            restarted.restore().unwrap();
            restarted
                .reserve("new", &source("localhost", lun, read_only))
                .unwrap();
            assert_eq!(restarted.sharers("new").len(), count);
        }
    }

    #[tokio::test]
    async fn shared_volume_stays_in_use_across_a_restart_and_the_first_release() {
        let root = tempfile::tempdir().unwrap();
        let source = serde_json::json!({"targetPortal": "127.0.0.1", "iqn": "iqn.x"});
        let source = Source::inline(serde_json::from_value(source).unwrap());
        for pod in ["a", "b"] {
            Iscsi::new(root.path().into()).reserve(pod, &source).unwrap();
        }
        let restarted = Iscsi::new(root.path().into());
        restarted.restore().unwrap();
        fs::create_dir_all(restarted.mount_point(&source.lun)).unwrap();
        restarted.release("a").await.unwrap();
        assert!(restarted.mount_point(&source.lun).exists());
        assert_eq!(restarted.in_use(), [source.lun.name].into());
    }
}
