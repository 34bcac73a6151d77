//! Mounts the PersistentVolume of a claim for a pod.

use super::claim_paths::{self, DISPLACED, LOCAL};
use super::claims::{self, Backend};
use super::csi::growth::Growth;
use super::csi::names;
use super::local_device::LocalDevice;
use super::setup::{check_host_path_off_thread, group};
use super::users::Request;
use super::{Error, MountError, Volumes, iscsi, mount, mount_label, nfs, ownership, selinux};
use crate::resources::threads;
use crate::rules::pod;
use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, Volume, VolumeMount,
};
use keelson_client::EventType;
use kube::{Api, Resource, ResourceExt};
use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

/// The annotation that the volumes of the default StorageClass have.
const DEFAULT_CLASS: (&str, &str) = ("pv.kubernetes.io/provisioned-by", "keelson.io/local-path");
const HOST_PATH: &str = "kubernetes.io~host-path";

/// A claim as one pod uses it.
struct Claim<'a> {
    /// The pod's volumes that name the claim. They share one mount.
    users: Vec<&'a Volume>,
    volume: PersistentVolume,
    backend: Backend,
    read_only: bool,
    /// The SELinux label that the pod wants it mounted with; empty for none.
    label: String,
    /// The claim's object and its new size, if the volume is larger than the claim reports.
    growth: Option<(ObjectReference, Growth)>,
}

impl Claim<'_> {
    fn request(&self) -> Request {
        let name = self.volume.name_any();
        let (id, aliases) = match &self.backend {
            Backend::Driver(source) => (names::volume(&source.driver, &source.handle), vec![name]),
            Backend::Directory(source) => (name, vec![source.path.clone()]),
            Backend::Nfs(_) | Backend::Iscsi(_) => (name, Vec::new()),
        };
        Request {
            id,
            aliases,
            is_exclusive: claims::is_exclusive(&self.volume),
            is_multi_node: claims::is_multi_node(&self.volume),
            label: (!has_own_label(&self.volume)).then(|| self.label.clone()),
        }
    }

    /// Has the volume mounted with this SELinux label.
    fn mount_with(&mut self, label: &str) {
        match &mut self.backend {
            Backend::Driver(source) => source.label = label.into(),
            Backend::Iscsi(source) => {
                if let Some(filesystem) = &mut source.filesystem {
                    filesystem.options.extend(mount_label::option(label));
                }
            }
            Backend::Directory(_) | Backend::Nfs(_) => {}
        }
    }

    fn failed(&self, step: &'static str, error: impl std::error::Error) -> MountError {
        MountError {
            step,
            volume: self.volume.name_any(),
            why: error.to_string(),
        }
    }
}

fn has_own_label(volume: &PersistentVolume) -> bool {
    mount_label::in_options(&claims::mount_options(volume).join(",")).is_some()
}

impl Volumes {
    /// Mounts all claims of a pod. Each result says when to repeat the call.
    pub(super) async fn mount_claims(&self, pod: &Pod) -> Vec<Result<Option<Timestamp>, MountError>> {
        let (uid, started) = (pod::uid(pod), Instant::now());
        let mut users = BTreeMap::<String, Vec<&Volume>>::new();
        for volume in pod::used_volumes(pod) {
            if let Some(name) = claims::name(pod, volume) {
                users.entry(name).or_default().push(volume);
            }
        }
        let reads = tokio::sync::Semaphore::new(crate::settings::limits::VOLUME_SETUPS_MAX);
        let check = async |(name, users): (String, Vec<_>)| {
            // The semaphore is never closed.
            let _permit = reads.acquire().await;
            Box::pin(self.check(pod, users, &name)).await
        };
        let (mut checked, mut results) = (Vec::new(), Vec::new());
        for claim in join_all(users.into_iter().map(check)).await {
            match claim {
                Ok(claim) => checked.push(claim),
                Err(error) => results.push(Err(error)),
            }
        }
        let requests: Vec<_> = checked.iter().map(Claim::request).collect();
        let grants = self.users.lock().acquire(uid, &requests, results.is_empty());
        let mut granted = Vec::new();
        for (claim, grant) in checked.iter_mut().zip(grants) {
            match grant {
                Ok(true) => {
                    claim.mount_with(self.users.lock().label(&claim.request()));
                    granted.push(&*claim);
                }
                // Another claim's error holds the pod back.
                Ok(false) => {}
                Err(error) => results.push(Err(claim.failed("SetUp", error))),
            }
        }
        let mounts = granted.into_iter().map(async |claim| {
            let result = self.mount_claim(pod, claim).await;
            self.metrics
                .mounted(uid, &claim.users[0].name, started.elapsed(), result.is_ok());
            result
        });
        results.extend(join_all(mounts).await);
        results
    }

    async fn mount_claim(&self, pod: &Pod, claim: &Claim<'_>) -> Result<Option<Timestamp>, MountError> {
        let volume = claim.users[0];
        let failed = |error: Error| MountError::set_up(volume, &error);
        if let Some(group) = claims::group(&claim.volume) {
            self.claim_groups
                .lock()
                .insert((pod::uid(pod).into(), claim.volume.name_any()), group);
        }
        let plugin = plugin(claim);
        self.metrics.set_plugin(pod::uid(pod), &volume.name, plugin);
        let name = claim.volume.name_any();
        let target = claim_paths::mount_point(&self.root, pod, plugin, &volume.name, &name);
        let (path, again) = match &claim.backend {
            Backend::Directory(source) => match LocalDevice::of(&claim.volume).await {
                Some(device) => (self.mount_device(pod, claim, device, target).await?, None),
                None => {
                    check_host_path_off_thread(source).await.map_err(failed)?;
                    let mut path = PathBuf::from(&source.path);
                    if plugin == LOCAL && !claims::is_block(&claim.volume) {
                        path = self.mount_local(pod, claim, path, target).await.map_err(failed)?;
                    }
                    // The default class's provisioner updates its claims itself.
                    if plugin == LOCAL && !is_of_default_class(&claim.volume) {
                        self.expand_local(pod, claim, None, &path).await;
                    }
                    (path, None)
                }
            },
            Backend::Nfs(export) => {
                export
                    .mount(&target)
                    .await
                    .map_err(|error| failed(error.into()))?;
                (target, None)
            }
            Backend::Iscsi(source) => (
                self.mount_iscsi(pod, volume, *source.clone(), target).await?,
                None,
            ),
            Backend::Driver(source) => self.csi.mount(pod, source, group(pod)).await?,
        };
        if claims::is_block(&claim.volume) {
            let [link, content] = claim_paths::device_link(&self.root, pod, plugin, &name, &path);
            ensure_link(&link, &content).map_err(|error| failed(Error::Path(link, error)))?;
        }
        for user in &claim.users {
            let link = claim_paths::link(&self.root, pod, &user.name);
            let old_link = claim_paths::in_plugin(&self.root, pod::uid(pod), LOCAL, &user.name);
            let linked = ensure_link(&link, &path).and_then(|()| remove_link(&old_link));
            linked.map_err(|error| failed(Error::Path(link, error)))?;
        }
        Ok(again)
    }

    /// Reads a claim, and makes the checks that precede its first mount. The pod may have bypassed the scheduler.
    async fn check<'a>(
        &self,
        pod: &Pod,
        users: Vec<&'a Volume>,
        name: &str,
    ) -> Result<Claim<'a>, MountError> {
        let first = users[0];
        let mut claim = self
            .resolve(pod, users, name)
            .await
            .map_err(|error| MountError::set_up(first, &error))?;
        let (uid, request) = (pod::uid(pod), claim.request());
        if self.users.lock().has_acquired(uid, &request) {
            return Ok(claim);
        }
        let node_name = pod::spec(pod).node_name.as_deref().unwrap_or_default();
        let node = self.node.get("", node_name).unwrap_or_default();
        if !claims::is_reachable_from(&claim.volume, &node) {
            return Err(claim.failed("NodeAffinity check", Error::NodeAffinity));
        }
        let checked = check_local_path(&claim.volume).await;
        checked.map_err(|error| claim.failed("NewMounter initialization", error))?;
        // Releases before 0.4 ignored these options, and their pods keep working.
        let has_options = !claims::mount_options(&claim.volume).is_empty();
        if plugin(&claim) == HOST_PATH && has_options && !self.users.lock().uses(uid, &request) {
            return Err(claim.failed("MountOptionSupport check", Error::MountOptions));
        }
        if selinux::is_enabled() && !self.users.lock().uses(uid, &request) {
            claim.label = self.wanted_label(pod, &claim).await?;
        }
        Ok(claim)
    }

    /// iSCSI volumes, and those of CSI drivers with `seLinuxMount`, are mounted with the pod's label.
    async fn wanted_label(&self, pod: &Pod, claim: &Claim<'_>) -> Result<String, MountError> {
        let takes_option = match &claim.backend {
            Backend::Driver(source) => {
                let spec = self.csi.driver_spec(source).await;
                spec.map_err(|error| claim.failed("SetUp", error))?.se_linux_mount == Some(true)
            }
            Backend::Iscsi(_) => true,
            Backend::Directory(_) | Backend::Nfs(_) => false,
        };
        if !takes_option || has_own_label(&claim.volume) {
            return Ok(String::new());
        }
        let names = Vec::from_iter(claim.users.iter().map(|volume| volume.name.as_str()));
        mount_label::of(pod, &names, &mount_label::file_context())
            .map_err(|error| claim.failed("SetUp", error))
    }

    /// The groups that the pod's PersistentVolumes add to its own supplemental groups.
    pub(crate) fn extra_groups(&self, pod: &Pod) -> Vec<i64> {
        let context = pod::spec(pod).security_context.as_ref();
        let own = context
            .and_then(|context| context.supplemental_groups.as_deref())
            .unwrap_or_default();
        let all = self.claim_groups.lock();
        let extra = all
            .iter()
            .filter(|((uid, _), group)| uid == pod::uid(pod) && !own.contains(group));
        Vec::from_iter(std::collections::BTreeSet::from_iter(
            extra.map(|(_, group)| *group),
        ))
    }

    /// Reads a claim and its volume, and checks that the pod may use them.
    async fn resolve<'a>(&self, pod: &Pod, users: Vec<&'a Volume>, name: &str) -> Result<Claim<'a>, Error> {
        let namespace = pod::namespace(pod);
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let claim = (api.get(name).await)
            .map_err(|error| Error::ClaimUnreadable(format!("{namespace}/{name}"), error))?;
        let mut bound = "";
        for user in &users {
            bound = claims::bound_to(pod, user, &claim)?;
        }
        let volume = Api::<PersistentVolume>::all(self.client.clone())
            .get(bound)
            .await?;
        let names = users.iter().map(|user| user.name.as_str());
        if let Some(mismatch) = claims::first_mode_mismatch(pod, names, claims::is_block(&volume)) {
            return Err(Error::VolumeMode(mismatch));
        }
        let read_only = users.iter().all(|user| {
            let source = user.persistent_volume_claim.as_ref();
            source.is_some_and(|source| source.read_only == Some(true))
        });
        Ok(Claim {
            backend: claims::backend(&claim, &volume, read_only)?,
            growth: Growth::new(&volume, &claim).map(|growth| (claim.object_ref(&()), growth)),
            users,
            volume,
            read_only,
            label: String::new(),
        })
    }

    /// Mounts a `local` device on `target` and returns that.
    async fn mount_device(
        &self,
        pod: &Pod,
        claim: &Claim<'_>,
        device: LocalDevice,
        target: PathBuf,
    ) -> Result<PathBuf, MountError> {
        let (volumes, uid, number) = (self.clone(), pod::uid(pod).to_owned(), device.number);
        let inspect = move || {
            volumes
                .local_paths(&uid)
                .any(|path| fs::metadata(path).is_ok_and(|own| own.dev() == number))
        };
        let is_shared = threads::run(inspect).await;
        let is_shared = is_shared.map_err(|error| claim.failed("MountDevice", error))?;
        let mounted = self
            .local_devices
            .mount(pod::uid(pod), device.clone(), &target, claim.read_only)
            .await;
        mounted.map_err(|error| claim.failed("MountDevice", error))?;
        // The link is made last.
        let is_done = claim_paths::link(&self.root, pod, &claim.users[0].name).is_symlink();
        match group(pod).filter(|_| !claim.read_only && !is_done) {
            Some(group) if !is_shared => {
                let applied = ownership::apply_for_pod(pod, target.clone(), group).await;
                applied
                    .map_err(|error| claim.failed("SetUp", Error::FsGroup(claim.volume.name_any(), error)))?;
            }
            Some(group) if (tokio::fs::metadata(&target).await).is_ok_and(|root| root.gid() != group) => {
                let volume = claim.volume.name_any();
                let message = format!(
                    "fsGroup {group} is not applied, because another pod has mounted the volume {volume}"
                );
                self.csi.recorder.event_on(
                    pod.object_ref(&()),
                    EventType::Warning,
                    "AlreadyMountedVolume",
                    message,
                );
            }
            _ => {}
        }
        self.expand_local(pod, claim, Some(device), &target).await;
        Ok(target)
    }

    /// Completes a pending expansion. Without `device` there is no file system to grow, so only the claim changes.
    async fn expand_local(&self, pod: &Pod, claim: &Claim<'_>, device: Option<LocalDevice>, target: &Path) {
        self.local_devices.users.lock().insert(pod::uid(pod).into());
        // The volume is usable at its old size, so a failure does not hold the pod back.
        if let Err(error) = self.grow(claim, device, target).await {
            let message = claim.failed("NodeExpandVolume", error).to_string();
            let recorder = &self.csi.recorder;
            recorder.event_on(
                pod.object_ref(&()),
                EventType::Warning,
                "VolumeResizeFailed",
                message,
            );
        }
    }

    async fn grow(&self, claim: &Claim<'_>, device: Option<LocalDevice>, target: &Path) -> Result<(), Error> {
        let Some((object, growth)) = claim.growth.as_ref().filter(|_| !claim.read_only) else {
            return Ok(());
        };
        if let Some(device) = device {
            self.local_devices.grow(device, target).await?;
        }
        let name = claim.volume.name_any();
        Ok(self.csi.expansion_done(object.clone(), growth, &name).await?)
    }

    /// Whether the pod has a volume that the node may have to expand.
    pub(crate) fn has_expandable(&self, pod_uid: &str) -> bool {
        !self.csi.held.of_pod(pod_uid).is_empty() || self.local_devices.users.lock().contains(pod_uid)
    }

    /// Applies `fsGroup` to a `local` directory and binds it to `target`. Returns the path that containers mount.
    async fn mount_local(
        &self,
        pod: &Pod,
        claim: &Claim<'_>,
        source: PathBuf,
        target: PathBuf,
    ) -> Result<PathBuf, Error> {
        if let Some(group) = group(pod).filter(|_| !claim.read_only) {
            let (volumes, directory) = (self.clone(), source.clone());
            let inspect = move || {
                let meta = fs::metadata(&directory)?;
                io::Result::Ok((meta.gid(), volumes.is_in_use(&directory, &meta)))
            };
            let (root_group, is_in_use) = threads::run(inspect).await??;
            let is_done = root_group == group && applies_group_once(pod, &claim.volume);
            // As upstream, only the first mount applies `fsGroup`.
            if !is_in_use && !is_done {
                // The administrator's path may be a link. Links inside the volume are never followed.
                let directory = tokio::fs::canonicalize(&source).await?;
                let applied = ownership::apply_for_pod(pod, directory, group).await;
                applied.map_err(|error| Error::FsGroup(claim.volume.name_any(), error))?;
            }
        }
        let (from, to) = (source.clone(), target.clone());
        let bound = threads::change(pod::uid(pod), move || mount::ensure_bound_as_slave(&from, &to)).await?;
        let is_new = bound.map_err(|error| Error::Path(target.clone(), error))?;
        // The link is made last. A running pod's mount is left as it is, unless it had to be made again.
        let is_linked = |user: &&Volume| claim_paths::link(&self.root, pod, &user.name).is_symlink();
        if is_new || !claim.users.iter().any(is_linked) {
            mount::add_bind_options(&target, claims::mount_options(&claim.volume)).await?;
        }
        // A slave does not pass a container's mounts back to the directory.
        let users: HashSet<_> = claim.users.iter().map(|user| &user.name).collect();
        let is_bidirectional = |mount: &VolumeMount| {
            mount.mount_propagation.as_deref() == Some("Bidirectional") && users.contains(&mount.name)
        };
        let propagates = pod::members(pod).any(|member| {
            member
                .container
                .volume_mounts
                .iter()
                .flatten()
                .any(is_bidirectional)
        });
        Ok(if propagates { source } else { target })
    }

    /// Whether any pod has mounted `directory`, or linked it under a release before 0.3.
    fn is_in_use(&self, directory: &Path, meta: &fs::Metadata) -> bool {
        let is_same = |path: PathBuf| match fs::read_link(&path) {
            Ok(target) => target == directory,
            Err(_) => fs::metadata(path).is_ok_and(|own| (own.dev(), own.ino()) == (meta.dev(), meta.ino())),
        };
        self.local_paths("").any(is_same)
    }

    /// Where the pods other than `but` have their `local` volumes.
    fn local_paths(&self, but: &str) -> impl Iterator<Item = PathBuf> {
        let directories = |uid: String| {
            [LOCAL, DISPLACED].map(|plugin| claim_paths::in_plugin(&self.root, &uid, plugin, ""))
        };
        let others = self.pods().into_iter().filter(move |uid| uid != but);
        let entries = others.flat_map(directories).flat_map(fs::read_dir);
        entries.flatten().flatten().map(|entry| entry.path())
    }
}

async fn check_local_path(volume: &PersistentVolume) -> Result<(), Error> {
    let Some(local) = volume.spec.as_ref().and_then(|spec| spec.local.as_ref()) else {
        return Ok(());
    };
    let path = local.path.clone();
    match tokio::fs::metadata(&path).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Error::MissingPath(path)),
        Err(error) => Err(Error::Path(path.into(), error)),
    }
}

/// Whether a volume that already has the pod's `fsGroup` is left as it is.
///
/// Databases refuse group-writable data, so this is the default on the default StorageClass.
fn applies_group_once(pod: &Pod, volume: &PersistentVolume) -> bool {
    let context = pod::spec(pod).security_context.as_ref();
    context.is_none_or(|context| context.fs_group_change_policy.is_none()) && is_of_default_class(volume)
}

fn is_of_default_class(volume: &PersistentVolume) -> bool {
    let (key, provisioner) = DEFAULT_CLASS;
    volume
        .annotations()
        .get(key)
        .is_some_and(|name| name == provisioner)
}

/// The directory name of the volume's plugin.
fn plugin(claim: &Claim<'_>) -> &'static str {
    let is_local = claim
        .volume
        .spec
        .as_ref()
        .is_some_and(|spec| spec.local.is_some());
    match claim.backend {
        Backend::Directory(_) if is_local => LOCAL,
        Backend::Directory(_) => HOST_PATH,
        Backend::Nfs(_) => nfs::DIRECTORY,
        Backend::Iscsi(_) => iscsi::DIRECTORY,
        Backend::Driver(_) => names::DIRECTORY,
    }
}

fn ensure_link(link: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|old| old == target) {
        return Ok(());
    }
    // A disk can have another name after a reboot.
    remove_link(link)?;
    if let Some(parent) = link.parent() {
        super::layout::create_private(parent)?;
    }
    std::os::unix::fs::symlink(target, link)
}

fn remove_link(link: &Path) -> io::Result<()> {
    if link.is_symlink() {
        fs::remove_file(link)
    } else {
        Ok(())
    }
}
