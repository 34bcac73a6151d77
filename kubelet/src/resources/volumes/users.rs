//! Tracks which pods use each PersistentVolume, so that a `ReadWriteOncePod` volume has one at a time.
//!
//! A pod counts from before its mount until its volumes are torn down, even if its API object is gone. After a restart
//! the pods' directories stand in for the table, which also covers pods that another kubelet started.

use super::csi::{names, saved};
use super::{claim_paths, iscsi, nfs, pod_dir};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::path::Path;

/// A pod's request for a PersistentVolume.
pub(super) struct Request {
    /// The driver and handle of a CSI volume; otherwise the PersistentVolume's name.
    pub id: String,
    /// Other names and paths under which a pod's directory may show the volume.
    pub aliases: Vec<String>,
    pub is_exclusive: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
pub(super) struct InUse;

#[derive(Default)]
struct User {
    acquired: BTreeSet<String>,
    /// What the pod's directory showed at start-up. It may include the names of inline volumes.
    found: BTreeSet<String>,
    is_waiting: bool,
}

impl User {
    fn uses(&self, request: &Request) -> bool {
        let mut names = request.aliases.iter().chain([&request.id]);
        self.acquired.contains(&request.id) || names.any(|name| self.found.contains(name))
    }
}

/// By pod uid.
#[derive(Default)]
pub(super) struct Users(BTreeMap<String, User>);

impl Users {
    pub(super) fn load(root: &Path) -> Self {
        let user = |uid: String| {
            let user = User {
                found: find_volumes(root, &uid),
                ..User::default()
            };
            (uid, user)
        };
        Self(file_names(&root.join("pods")).into_iter().map(user).collect())
    }

    /// Whether this process has given the volume to the pod.
    pub(super) fn has_acquired(&self, pod_uid: &str, request: &Request) -> bool {
        self.0
            .get(pod_uid)
            .is_some_and(|user| user.acquired.contains(&request.id))
    }

    /// Whether the pod has the volume from this process or an earlier one.
    pub(super) fn uses(&self, pod_uid: &str, request: &Request) -> bool {
        self.0.get(pod_uid).is_some_and(|user| user.uses(request))
    }

    /// Records the pod as a user, and returns for each request whether it has the volume now.
    ///
    /// It gets new exclusive volumes all together or not at all, so that two pods cannot each hold what the other
    /// waits for. `is_complete` says that it needs no others. A pod never loses a volume that it already has.
    pub(super) fn acquire(
        &mut self,
        pod_uid: &str,
        requests: &[Request],
        is_complete: bool,
    ) -> Vec<Result<bool, InUse>> {
        let is_new = |request: &Request| request.is_exclusive && !self.uses(pod_uid, request);
        let is_taken = |request: &Request| is_new(request) && self.0.values().any(|user| user.uses(request));
        let is_blocked = requests.iter().any(is_taken);
        let decide = |request| match is_taken(request) {
            true => Err(InUse),
            false => Ok(!is_new(request) || (is_complete && !is_blocked)),
        };
        let results: Vec<_> = requests.iter().map(decide).collect();
        let user = self.0.entry(pod_uid.into()).or_default();
        user.is_waiting |= is_blocked;
        let granted = requests
            .iter()
            .zip(&results)
            .filter(|(_, result)| **result == Ok(true));
        user.acquired
            .extend(granted.map(|(request, _)| request.id.clone()));
        results
    }

    /// Notes that the pod has acquired all its volumes, so that it uses no others.
    pub(super) fn confirm(&mut self, pod_uid: &str) {
        if let Some(user) = self.0.get_mut(pod_uid) {
            user.found.clear();
            user.is_waiting = false;
        }
    }

    /// Forgets a pod. Returns the uids of the pods that should try again.
    pub(super) fn release(&mut self, pod_uid: &str) -> HashSet<String> {
        let was_user = self.0.remove(pod_uid).is_some();
        let waiting = self.0.iter().filter(|(_, user)| was_user && user.is_waiting);
        waiting.map(|(uid, _)| uid.clone()).collect()
    }
}

/// Lists a pod's volumes without entering a mount, which may hang.
fn find_volumes(root: &Path, uid: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for plugin in [
        claim_paths::LOCAL,
        claim_paths::DISPLACED,
        nfs::DIRECTORY,
        iscsi::DIRECTORY,
    ] {
        found.extend(file_names(&claim_paths::in_plugin(root, uid, plugin, "")));
    }
    for (_, volume) in saved::list(&names::pod_volumes(root, uid)) {
        found.insert(names::volume(&volume.driver, &volume.handle));
    }
    let [devices, links] = ["volumeDevices", "claims"].map(|name| pod_dir(root, uid).join(name));
    for plugin in file_names(&devices) {
        found.extend(file_names(&devices.join(plugin)));
    }
    // A hostPath volume has only its link.
    let targets = file_names(&links)
        .into_iter()
        .flat_map(|name| fs::read_link(links.join(name)));
    found.extend(targets.map(|target| target.to_string_lossy().into_owned()));
    found
}

pub(super) fn file_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exclusive(id: &str) -> Request {
        Request {
            id: id.into(),
            aliases: vec![format!("/mnt/{id}")],
            is_exclusive: true,
        }
    }

    fn acquire(users: &mut Users, pod_uid: &str, id: &str) -> Result<bool, InUse> {
        users.acquire(pod_uid, &[exclusive(id)], true).remove(0)
    }

    #[test]
    fn pod_holds_no_exclusive_volume_while_it_waits_for_another() {
        let (mut users, both) = (Users::default(), [exclusive("x"), exclusive("y")]);
        assert_eq!(users.acquire("a", &both[..1], false), [Ok(false)]);
        assert_eq!(acquire(&mut users, "b", "y"), Ok(true));
        assert_eq!(users.acquire("a", &both, true), [Ok(false), Err(InUse)]);
        assert_eq!(users.acquire("b", &both, true), [Ok(true), Ok(true)]);
        users.release("b");
        assert_eq!(users.acquire("a", &both, true), [Ok(true), Ok(true)]);
    }

    #[test]
    fn exclusive_volume_passes_to_a_waiting_pod_on_release() {
        let mut users = Users::default();
        assert_eq!(acquire(&mut users, "a", "pv"), Ok(true));
        assert_eq!(acquire(&mut users, "b", "pv"), Err(InUse));
        assert_eq!(acquire(&mut users, "a", "pv"), Ok(true));
        assert_eq!(acquire(&mut users, "c", "other"), Ok(true));
        assert_eq!(users.release("a"), HashSet::from(["b".into()]));
        assert_eq!(acquire(&mut users, "b", "pv"), Ok(true));
    }

    #[test]
    fn restores_the_user_of_every_volume_type() {
        let root = tempfile::tempdir().unwrap();
        let pod = pod_dir(root.path(), "old");
        for directory in [
            "volumes/kubernetes.io~local-volume/local",
            "volumes/keelson.io~persistent-volume/displaced",
            "volumes/kubernetes.io~nfs/nfs",
            "volumes/kubernetes.io~iscsi/iscsi",
            "volumeDevices/kubernetes.io~iscsi/block",
            "claims",
        ] {
            fs::create_dir_all(pod.join(directory)).unwrap();
        }
        std::os::unix::fs::symlink("/mnt/host", pod.join("claims/data")).unwrap();
        let csi = saved::Saved {
            driver: "d".into(),
            handle: "h".into(),
            ..Default::default()
        };
        csi.write(&pod.join("volumes/kubernetes.io~csi/pv")).unwrap();
        for id in [
            "local",
            "displaced",
            "nfs",
            "iscsi",
            "block",
            "host",
            "kubernetes.io/csi/d^h",
        ] {
            let mut users = Users::load(root.path());
            assert_eq!(acquire(&mut users, "new", id), Err(InUse), "{id}");
            assert_eq!(acquire(&mut users, "old", id), Ok(true), "{id}");
            users.confirm("old");
            assert_eq!(acquire(&mut users, "new", id), Err(InUse), "{id}");
        }
    }

    #[test]
    fn inline_volume_with_the_same_name_stops_counting_once_its_pod_is_set_up() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(claim_paths::in_plugin(root.path(), "old", nfs::DIRECTORY, "data")).unwrap();
        let mut users = Users::load(root.path());
        users.confirm("old");
        assert_eq!(acquire(&mut users, "new", "data"), Ok(true));
    }
}
