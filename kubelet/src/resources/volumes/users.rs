//! Tracks which pods use each PersistentVolume, so that a `ReadWriteOncePod` volume has one at a time, and the
//! pods of a volume agree on its SELinux label.
//!
//! A pod counts from before its mount until its volumes are torn down, even if its API object is gone. After a restart
//! the pods' directories stand in for the table, which also covers pods that another kubelet started.

use super::csi::{names, saved};
use super::{claim_paths, iscsi, nfs, pod_dir, selinux};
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
    /// Its access modes allow several nodes, so its users must expect each other.
    pub is_multi_node: bool,
    /// The SELinux label that the pod wants it mounted with; empty for none. `None` if the volume's own options set one.
    pub label: Option<String>,
}

impl Request {
    fn wanted_label(&self) -> &str {
        self.label.as_deref().unwrap_or_default()
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.aliases.iter().chain([&self.id])
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    #[error("conflicting SELinux labels: another pod has the volume mounted with {0:?}")]
    Label(String),
}

#[derive(Default)]
struct User {
    acquired: BTreeSet<String>,
    /// All names of the volumes that it asked for and that only one node may use.
    single_node: BTreeSet<String>,
    /// What the pod's directory showed at start-up. It may include the names of inline volumes.
    found: BTreeSet<String>,
    /// The SELinux labels of the volumes that are mounted with one, by name.
    labels: BTreeMap<String, String>,
    is_waiting: bool,
}

impl User {
    fn uses(&self, request: &Request) -> bool {
        self.acquired.contains(&request.id) || request.names().any(|name| self.found.contains(name))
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
                labels: find_labels(root, &uid),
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

    /// The label that a volume is mounted with, which its first user chose.
    pub(super) fn label<'a>(&'a self, request: &'a Request) -> &'a str {
        let mut users = self.0.values().filter(|user| user.uses(request)).peekable();
        if request.label.is_none() || users.peek().is_none() {
            return request.wanted_label();
        }
        let label = users.find_map(|user| request.names().find_map(|name| user.labels.get(name)));
        label.map_or("", String::as_str)
    }

    /// A volume that is mounted without a label takes any pod, and the runtime relabels it.
    fn refusal(&self, pod_uid: &str, request: &Request) -> Option<Refusal> {
        let label = self.label(request);
        if self.uses(pod_uid, request) {
            None
        } else if request.is_exclusive && self.0.values().any(|user| user.uses(request)) {
            Some(Refusal::InUse)
        } else {
            (!label.is_empty() && label != request.wanted_label()).then(|| Refusal::Label(label.into()))
        }
    }

    /// Records the pod as a user, and returns for each request whether it has the volume now.
    ///
    /// It gets new volumes that exclude other pods all together or not at all, so that two pods cannot each hold what the
    /// other waits for. `is_complete` says that it needs no others. A pod never loses a volume that it already has.
    pub(super) fn acquire(
        &mut self,
        pod_uid: &str,
        requests: &[Request],
        is_complete: bool,
    ) -> Vec<Result<bool, Refusal>> {
        let excludes = |request: &Request| request.is_exclusive || !request.wanted_label().is_empty();
        let is_new = |request: &Request| excludes(request) && !self.uses(pod_uid, request);
        let is_blocked = requests
            .iter()
            .any(|request| self.refusal(pod_uid, request).is_some());
        let decide = |request| match self.refusal(pod_uid, request) {
            Some(refusal) => Err(refusal),
            None => Ok(!is_new(request) || (is_complete && !is_blocked)),
        };
        let results: Vec<_> = requests.iter().map(decide).collect();
        let granted = requests
            .iter()
            .zip(&results)
            .filter(|(_, result)| **result == Ok(true));
        let granted = granted.map(|(request, _)| (request.id.clone(), self.label(request).to_owned()));
        let granted = Vec::from_iter(granted);
        let user = self.0.entry(pod_uid.into()).or_default();
        user.is_waiting |= is_blocked;
        for request in requests.iter().filter(|request| !request.is_multi_node) {
            user.single_node.extend(request.names().cloned());
        }
        user.acquired.extend(granted.iter().map(|(id, _)| id.clone()));
        user.labels
            .extend(granted.into_iter().filter(|(_, label)| !label.is_empty()));
        results
    }

    /// The uids of the other pods that have one of this pod's single-node volumes.
    pub(super) fn sharers(&self, pod_uid: &str) -> BTreeSet<String> {
        let Some(own) = self.0.get(pod_uid) else {
            return BTreeSet::new();
        };
        let shares = |other: &User| {
            !other.acquired.is_disjoint(&own.single_node) || !other.found.is_disjoint(&own.single_node)
        };
        let sharers = self
            .0
            .iter()
            .filter(|(uid, other)| *uid != pod_uid && shares(other));
        sharers.map(|(uid, _)| uid.clone()).collect()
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

fn find_labels(root: &Path, uid: &str) -> BTreeMap<String, String> {
    let csi = saved::list(&names::pod_volumes(root, uid)).into_iter();
    let csi = csi.map(|(_, volume)| (names::volume(&volume.driver, &volume.handle), volume.label));
    let disks = claim_paths::in_plugin(root, uid, iscsi::DIRECTORY, "");
    let label = |name: String| Some((name.clone(), selinux::label_of_mount(&disks.join(name))?));
    let all = csi.chain(file_names(&disks).into_iter().filter_map(label));
    all.filter(|(_, label)| !label.is_empty()).collect()
}

pub(super) fn file_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Refusal::InUse;
    use super::*;

    fn exclusive(id: &str) -> Request {
        Request {
            id: id.into(),
            aliases: vec![format!("/mnt/{id}")],
            is_exclusive: true,
            is_multi_node: false,
            label: None,
        }
    }

    fn acquire(users: &mut Users, pod_uid: &str, id: &str) -> Result<bool, Refusal> {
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
    fn finds_the_other_users_of_a_single_node_volume_after_a_restart() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(claim_paths::in_plugin(
            root.path(),
            "old",
            claim_paths::LOCAL,
            "pv",
        ))
        .unwrap();
        for (is_multi_node, count) in [(false, 1), (true, 0)] {
            let mut users = Users::load(root.path());
            let request = Request {
                is_exclusive: false,
                is_multi_node,
                ..exclusive("pv")
            };
            assert_eq!(users.acquire("new", &[request], true), [Ok(true)]);
            assert_eq!(users.sharers("new").len(), count);
        }
    }

    /// The label that the pod mounts a shared CSI volume with.
    fn mount(users: &mut Users, pod_uid: &str, label: &str) -> Result<String, Refusal> {
        let requests = [Request {
            is_exclusive: false,
            label: Some(label.into()),
            ..exclusive(&names::volume("d", "h"))
        }];
        assert!(users.acquire(pod_uid, &requests, true).remove(0)?);
        Ok(users.label(&requests[0]).into())
    }

    #[test]
    fn pod_with_another_label_waits_for_the_last_user() {
        let mut users = Users::default();
        assert_eq!(mount(&mut users, "a", "x"), Ok("x".into()));
        assert_eq!(mount(&mut users, "b", "x"), Ok("x".into()));
        assert_eq!(mount(&mut users, "c", ""), Err(Refusal::Label("x".into())));
        assert_eq!(users.release("a"), HashSet::from(["c".into()]));
        assert_eq!(mount(&mut users, "c", "y"), Err(Refusal::Label("x".into())));
        users.release("b");
        assert_eq!(mount(&mut users, "c", "y"), Ok("y".into()));
    }

    #[test]
    fn restart_keeps_the_label_of_a_mounted_volume() {
        for (label, newcomer) in [("x", Err(Refusal::Label("x".into()))), ("", Ok(String::new()))] {
            let root = tempfile::tempdir().unwrap();
            let saved = saved::Saved {
                driver: "d".into(),
                handle: "h".into(),
                label: label.into(),
                ..Default::default()
            };
            saved
                .write(&names::pod_volumes(root.path(), "old").join("pv"))
                .unwrap();
            let mut users = Users::load(root.path());
            assert_eq!(mount(&mut users, "old", "y"), Ok(label.into()));
            users.confirm("old");
            assert_eq!(mount(&mut users, "new", "y"), newcomer);
        }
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
