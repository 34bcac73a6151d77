//! Tracks which pods use which CSI volumes, for the node's `volumesInUse`.
//!
//! A volume is in use, and is not detached, from the first request until it is unstaged. This survives restarts.

use super::names;
use super::saved::{self, Saved};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

/// A volume among those of all drivers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub driver: String,
    pub handle: String,
}

impl Id {
    pub fn new(driver: &str, handle: &str) -> Self {
        Id {
            driver: driver.to_owned(),
            handle: handle.to_owned(),
        }
    }

    fn of(saved: &Saved) -> Self {
        Self::new(&saved.driver, &saved.handle)
    }
}

/// Held while a driver works on the volume.
pub type VolumeLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
struct Volume {
    pods: BTreeSet<String>,
    /// Others attach it to the node and detach it.
    attachable: bool,
    staged: bool,
    lock: VolumeLock,
}

/// The volumes of the node.
#[derive(Default)]
pub struct Held {
    /// Guards the table; held for look-ups only.
    volumes: Mutex<BTreeMap<Id, Volume>>,
    in_use: watch::Sender<Vec<String>>,
}

impl Held {
    /// Restores the state from the `vol_data.json` files.
    pub fn load(root: &Path) -> Self {
        let held = Held::default();
        for pod in fs::read_dir(root.join("pods")).into_iter().flatten().flatten() {
            let uid = pod.file_name().to_string_lossy().into_owned();
            for (_, saved) in saved::list(&names::pod_volumes(root, &uid)) {
                // The driver may not need attaching, but reporting the volume is harmless.
                held.hold(&Id::of(&saved), &uid, saved.lifecycle != "Ephemeral");
            }
        }
        let drivers = fs::read_dir(names::staging_root(root))
            .into_iter()
            .flatten()
            .flatten();
        for (directory, saved) in drivers.flat_map(|driver| saved::list(&driver.path())) {
            let id = Id::of(&saved);
            if directory == names::staging_dir(root, &id.driver, &id.handle) {
                held.change(&id, |volume| (volume.attachable, volume.staged) = (true, true));
            }
        }
        held
    }

    /// The names the node's status has, as they change.
    pub fn in_use(&self) -> watch::Receiver<Vec<String>> {
        self.in_use.subscribe()
    }

    /// A pod wants a volume.
    pub fn hold(&self, id: &Id, pod_uid: &str, attachable: bool) -> VolumeLock {
        self.change(id, |volume| {
            volume.pods.insert(pod_uid.to_owned());
            volume.attachable = attachable;
            volume.lock.clone()
        })
    }

    /// The volume is staged, or may be.
    pub fn staged(&self, id: &Id) {
        self.change(id, |volume| volume.staged = true);
    }

    /// It is no longer.
    pub fn unstaged(&self, id: &Id) {
        self.change(id, |volume| volume.staged = false);
    }

    /// A pod has nothing of the volume any more.
    pub fn release(&self, id: &Id, pod_uid: &str) {
        self.change(id, |volume| volume.pods.remove(pod_uid));
    }

    /// The lock that serializes a volume's operations.
    pub fn lock_of(&self, id: &Id) -> VolumeLock {
        let volumes = self.volumes.lock();
        volumes
            .get(id)
            .map(|volume| volume.lock.clone())
            .unwrap_or_default()
    }

    /// What a pod holds.
    pub fn of_pod(&self, pod_uid: &str) -> Vec<Id> {
        self.find(|volume| volume.pods.contains(pod_uid))
    }

    /// Staged, and wanted by no pod.
    pub fn idle(&self) -> Vec<Id> {
        self.find(|volume| volume.staged && volume.pods.is_empty())
    }

    fn find(&self, matches: impl Fn(&Volume) -> bool) -> Vec<Id> {
        let volumes = self.volumes.lock();
        let found = volumes.iter().filter(|(_, volume)| matches(volume));
        found.map(|(id, _)| id.clone()).collect()
    }

    fn change<R>(&self, id: &Id, change: impl FnOnce(&mut Volume) -> R) -> R {
        let mut volumes = self.volumes.lock();
        let result = change(volumes.entry(id.clone()).or_default());
        volumes.retain(|_, volume| volume.staged || !volume.pods.is_empty());
        let attachable = volumes.iter().filter(|(_, volume)| volume.attachable);
        let names: Vec<String> = attachable
            .map(|(id, _)| names::volume(&id.driver, &id.handle))
            .collect();
        self.in_use.send_if_modified(|old| {
            let changed = *old != names;
            *old = names;
            changed
        });
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_in_use_until_it_is_unstaged() {
        let held = Held::default();
        let (id, name) = (Id::new("d", "h"), "kubernetes.io/csi/d^h".to_owned());
        held.hold(&id, "a", true);
        held.hold(&id, "b", true);
        held.staged(&id);
        held.release(&id, "a");
        assert_eq!((held.idle(), held.of_pod("b")), (vec![], vec![id.clone()]));
        held.release(&id, "b");
        assert_eq!(
            (held.idle(), held.in_use().borrow().clone()),
            (vec![id.clone()], vec![name])
        );
        held.unstaged(&id);
        assert!(held.idle().is_empty() && held.in_use().borrow().is_empty());
        held.hold(&id, "c", false);
        assert!(held.in_use().borrow().is_empty(), "nobody attaches it");
    }

    #[test]
    fn what_an_earlier_kubelet_left_is_found() {
        let root = tempfile::tempdir().unwrap();
        let saved = |lifecycle: &str, handle: &str| Saved {
            driver: "d".into(),
            handle: handle.into(),
            lifecycle: lifecycle.into(),
            ..Saved::default()
        };
        let volumes = names::pod_volumes(root.path(), "u");
        saved("Persistent", "h").write(&volumes.join("pv")).unwrap();
        saved("Ephemeral", "csi-1").write(&volumes.join("v")).unwrap();
        saved("", "left")
            .write(&names::staging_dir(root.path(), "d", "left"))
            .unwrap();
        saved("", "old")
            .write(&names::staging_root(root.path()).join("pv/old"))
            .unwrap();
        let held = Held::load(root.path());
        assert_eq!(held.of_pod("u").len(), 2);
        assert_eq!(held.idle(), [Id::new("d", "left")]);
        let in_use = held.in_use().borrow().clone();
        assert_eq!(in_use, ["kubernetes.io/csi/d^h", "kubernetes.io/csi/d^left"]);
    }
}
