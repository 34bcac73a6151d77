//! Sets up, refreshes and removes a pod's volumes.

use super::Error;
use super::container_mounts::is_projection;
use super::contents::{Holdings, Pass};
use super::empty_dir::Medium;
use super::iscsi::{self, Iscsi};
use super::layout::ReadyMark;
use super::local_device::LocalDevices;
use super::metrics::Metrics;
use super::nfs::Export;
use super::pod_certificates::PodCertificates;
use super::teardown::{unmount_except_csi, unmount_pod};
use super::tokens::Tokens;
use super::trust_bundles::TrustBundles;
use super::users::{self, Users};
use super::writers::Writers;
use super::{claim_paths, claims};
use super::{host_path, mount, ownership, pod_dir};
use crate::resources::objects::Objects;
use crate::resources::threads;
use crate::resources::volumes::csi::Csi;
use crate::resources::volumes::csi::source::Source;
use crate::rules::pod;
use crate::settings::{limits, pools};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{HostPathVolumeSource, Node, Pod, Volume, VolumeMount};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_base::metrics::Registry;
use keelson_base::untrusted;
use keelson_client::Informer;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// How long a teardown waits for the pod's cancelled setup before it frees the other volumes.
const CHANGES_WAIT: Duration = Duration::from_secs(10);

/// Why a volume is not there: the text of the FailedMount event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("MountVolume.{step} failed for volume \"{volume}\" : {why}")]
pub struct MountError {
    /// A check, or `WaitForAttach`, `MountDevice`, `SetUp` or `NodeExpandVolume`.
    pub step: &'static str,
    pub volume: String,
    pub why: String,
}

impl MountError {
    /// The step that fails a pod that has not started, so that its owner replaces it.
    pub(crate) const ATTACHMENT_LIMIT: &str = "AttachmentLimit check";

    pub(super) fn set_up(volume: &Volume, error: &Error) -> Self {
        MountError {
            step: "SetUp",
            volume: volume.name.clone(),
            why: error.to_string(),
        }
    }
}

/// Node and sandbox data for the downward API.
#[derive(Clone, Debug, Default)]
pub struct Context {
    pub host_ips: Vec<String>,
    pub pod_ips: Vec<String>,
    pub allocatable: BTreeMap<String, Quantity>,
}

/// The volumes of all pods on the node; clones share them.
#[derive(Clone)]
pub struct Volumes {
    pub(super) root: PathBuf,
    pub(super) client: kube::Client,
    pub(super) metrics: Arc<Metrics>,
    pub(super) node: Informer<Node>,
    pub(super) users: Arc<parking_lot::Mutex<Users>>,
    pub(super) local_devices: Arc<LocalDevices>,
    pub(super) objects: Arc<Objects>,
    pub(super) tokens: Arc<Tokens>,
    pub(super) trust_bundles: Arc<TrustBundles>,
    pub(super) certificates: Arc<PodCertificates>,
    pub(super) file_bytes: Arc<Holdings>,
    mounts: Arc<Holdings>,
    pub(super) writers: Arc<Writers>,
    pub csi: Arc<Csi>,
    pub iscsi: Iscsi,
    /// The groups that mounted PersistentVolumes ask for, by pod uid and PersistentVolume.
    pub(super) claim_groups: Arc<parking_lot::Mutex<BTreeMap<(String, String), i64>>>,
    /// The results of `mount_iscsi`, by pod uid and volume name.
    iscsi_paths: Arc<parking_lot::Mutex<BTreeMap<(String, String), PathBuf>>>,
}

impl Volumes {
    pub fn new(
        root: PathBuf,
        node_name: &str,
        node: &Informer<Node>,
        client: kube::Client,
        objects: Arc<Objects>,
    ) -> Self {
        let tokens = Arc::new(Tokens::new(client.clone()));
        let csi = Csi::new(root.clone(), node_name, client.clone(), node, tokens.clone());
        let (recorder, changed) = (csi.recorder.clone(), objects.notifier());
        let certificates =
            PodCertificates::new(client.clone(), node.clone(), node_name, recorder, changed.clone());
        Volumes {
            certificates: Arc::new(certificates),
            trust_bundles: Arc::new(TrustBundles::new(client.clone(), changed)),
            file_bytes: Arc::new(Holdings::new(pools::VOLUME_BYTES)),
            mounts: Arc::new(Holdings::new(pools::MOUNTS)),
            writers: Arc::default(),
            iscsi: Iscsi::new(root.clone()),
            node: node.clone(),
            users: Arc::new(Users::load(&root).into()),
            local_devices: Arc::default(),
            iscsi_paths: Default::default(),
            claim_groups: Default::default(),
            metrics: Arc::default(),
            root,
            client,
            objects,
            tokens,
            csi: Arc::new(csi),
        }
    }

    pub(crate) fn register_metrics(&self, registry: &Registry) {
        self.metrics.register(registry);
    }

    /// Whether others have a part in a pod's volumes: they may take minutes.
    pub fn wait_for_others(pod: &Pod) -> bool {
        let mut volumes = pod::spec(pod).volumes.iter().flatten();
        volumes.any(|volume| {
            volume.csi.is_some()
                || volume.nfs.is_some()
                || volume.iscsi.is_some()
                || claims::name(pod, volume).is_some()
        })
    }

    /// Makes or refreshes every volume; answers when contents must be refreshed at the latest.
    pub async fn ensure(&self, pod: &Pod, context: &Context) -> Result<Option<Timestamp>, Vec<MountError>> {
        if let Err(error) = super::layout::create_pod_directories(&self.root, pod::uid(pod)) {
            // Whatever needs these directories fails with its own message.
            tracing::warn!(pod = %pod::full_name(pod), %error, "cannot create the pod's directories");
        }
        self.reserve_mounts(pod).map_err(|error| vec![error])?;
        let (pass, setups) = (Pass::new(pod, context), Semaphore::new(limits::VOLUME_SETUPS_MAX));
        let volumes: Vec<Volume> = pod::used_volumes(pod)
            .filter(|volume| claims::name(pod, volume).is_none())
            .cloned()
            .collect();
        let inline = futures::future::join_all(volumes.iter().map(async |volume| {
            // The semaphore is never closed. The step is boxed, so that waiting volumes take little memory.
            let _permit = setups.acquire().await;
            let started = Instant::now();
            let result = Box::pin(self.ensure_one(&pass, volume)).await;
            self.metrics
                .mounted(pod::uid(pod), &volume.name, started.elapsed(), result.is_ok());
            result
        }));
        let (inline, claims) = futures::future::join(inline, self.mount_claims(pod)).await;
        let mut refresh: Option<Timestamp> = None;
        let mut errors = Vec::new();
        for result in inline.into_iter().chain(claims) {
            match result {
                Ok(Some(at)) => refresh = Some(refresh.map_or(at, |old| old.min(at))),
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        if errors.is_empty() {
            self.users.lock().confirm(pod::uid(pod));
            Ok(refresh)
        } else {
            Err(errors)
        }
    }

    /// Rewrites the changed or missing files of the volumes that are made from cached objects.
    pub(crate) async fn repair(&self, pod: &Pod, context: &Context) -> Result<(), Error> {
        let pass = Pass::new(pod, context);
        let mut result = Ok(());
        for volume in Vec::from_iter(pod::used_volumes(pod).filter(|volume| is_projection(volume))) {
            result = result.and(self.own(&pass, volume).await.map(drop));
        }
        result
    }

    /// Unmounts and removes everything of a pod.
    pub(crate) async fn tear_down(&self, pod_uid: &str) -> Result<(), Error> {
        let started = Instant::now();
        let result = self.remove_all(pod_uid).await;
        self.metrics.unmounted(pod_uid, started.elapsed(), result.is_ok());
        result
    }

    async fn remove_all(&self, pod_uid: &str) -> Result<(), Error> {
        self.writers.release(pod_uid).await;
        let settled = tokio::time::timeout(CHANGES_WAIT, threads::wait_for_changes(pod_uid)).await;
        self.certificates.release(pod_uid);
        self.trust_bundles.release(pod_uid);
        let unpublished = self.csi.unpublish_all(pod_uid).await;
        self.objects.release(pod_uid);
        self.tokens.forget(pod_uid);
        self.file_bytes.release(pod_uid);
        self.mounts.release(pod_uid);
        self.local_devices.users.lock().remove(pod_uid);
        self.claim_groups.lock().retain(|(uid, _), _| uid != pod_uid);
        self.iscsi_paths.lock().retain(|(uid, _), _| uid != pod_uid);
        let off_thread = |step: fn(&Path) -> std::io::Result<()>| {
            let dir = pod_dir(&self.root, pod_uid);
            mount::off_thread(move || step(&dir))
        };
        // The other volumes do not wait for a CSI driver, because pods on other nodes may need them.
        let released = async {
            off_thread(unmount_except_csi).await?;
            Ok::<(), Error>(self.iscsi.release(pod_uid).await?)
        };
        let released = released.await;
        unpublished?;
        released?;
        // A mount may still appear, so the directory stays and no other pod gets the volumes.
        settled.map_err(|_| Error::StillChanging)?;
        off_thread(unmount_pod).await?;
        let waiting = self.users.lock().release(pod_uid);
        self.objects.notify(&waiting);
        // This follows no links, so the data of hostPath volumes stays.
        Ok(off_thread(untrusted::remove).await?)
    }

    /// The uids of the other pods that have one of this pod's single-node PersistentVolumes or iSCSI disks.
    pub(crate) fn sharers(&self, pod_uid: &str) -> BTreeSet<String> {
        let mut sharers = self.users.lock().sharers(pod_uid);
        sharers.extend(self.iscsi.sharers(pod_uid));
        sharers
    }

    /// Uids of the pods that have a directory here.
    pub fn pods(&self) -> Vec<String> {
        users::file_names(&self.root.join("pods"))
    }

    async fn ensure_one(&self, pass: &Pass<'_>, volume: &Volume) -> Result<Option<Timestamp>, MountError> {
        let pod = pass.pod;
        if let Some(plugin) = super::plugin(volume) {
            self.metrics.set_plugin(pod::uid(pod), &volume.name, plugin);
        }
        if let Some(source) = &volume.csi {
            let source = Source::inline(pod, &volume.name, source);
            return (self.csi.mount(pod, &source, group(pod)).await).map(|(_, again)| again);
        }
        if let Some(source) = volume.iscsi.clone().map(iscsi::Source::inline) {
            let target = claim_paths::in_plugin(&self.root, pod::uid(pod), iscsi::DIRECTORY, &volume.name);
            return self.mount_iscsi(pod, volume, source, target).await.map(|_| None);
        }
        let made = self.own(pass, volume).await;
        made.map_err(|error| MountError::set_up(volume, &error))
    }

    /// Mounts a file system on `target` and returns that, or returns the device of a raw block volume.
    pub(super) async fn mount_iscsi(
        &self,
        pod: &Pod,
        volume: &Volume,
        source: iscsi::Source,
        target: PathBuf,
    ) -> Result<PathBuf, MountError> {
        let failed = |step, why: &dyn std::fmt::Display| MountError {
            step,
            volume: volume.name.clone(),
            why: why.to_string(),
        };
        let uid = pod::uid(pod);
        let key = (uid.to_owned(), volume.name.clone());
        if let Some(path) = self.iscsi_paths.lock().get(&key) {
            return Ok(path.clone());
        }
        self.iscsi
            .reserve(uid, &source)
            .map_err(|error| failed("SetUp", &error))?;
        let attached = self.csi.wait_attached(&source.lun.name).await;
        attached.map_err(|error| failed("WaitForAttach", &error))?;
        let mut secret = source.secret.clone();
        if let Some(secret) = &mut secret {
            secret.namespace.get_or_insert_with(|| pod::namespace(pod).into());
        }
        let credentials = self.csi.secrets("secretRef", secret.as_ref()).await;
        let credentials = credentials.map_err(|error| failed("MountDevice", &error))?;
        let staged = self.iscsi.stage(source.clone(), credentials).await;
        let mut path = staged.map_err(|error| failed("MountDevice", &error))?;
        if let Some(filesystem) = source.filesystem {
            if let Some(group) = group(pod).filter(|_| !filesystem.read_only) {
                let applied = ownership::apply_for_pod(pod, path.clone(), group).await;
                applied.map_err(|error| failed("SetUp", &error))?;
            }
            let (to, read_only) = (target.clone(), filesystem.read_only);
            let bound = threads::change(uid, move || mount::ensure_bound(&path, &to, read_only)).await;
            let bound = bound.map_err(|error| failed("SetUp", &error))?;
            bound.map_err(|error| failed("SetUp", &error))?;
            path = target;
        }
        self.iscsi_paths.lock().insert(key, path.clone());
        Ok(path)
    }

    /// A volume that the kubelet makes.
    async fn own(&self, pass: &Pass<'_>, volume: &Volume) -> Result<Option<Timestamp>, Error> {
        let pod = pass.pod;
        if let Some(source) = &volume.host_path {
            return check_host_path_off_thread(source).await.map(|()| None);
        }
        if volume.image.is_some() {
            // The runtime mounts it when it creates the container.
            return Ok(None);
        }
        let dir = host_path(&self.root, pod, volume).ok_or_else(|| unsupported(volume))?;
        if let Some(source) = &volume.nfs {
            let mounted = Export::new(source, Vec::new(), false).mount(&dir).await;
            return mounted.map(|()| None).map_err(Error::from);
        }
        if is_projection(volume) {
            return self.write_contents(pass, volume, &dir).await;
        }
        let source = volume.empty_dir.clone().unwrap_or_default();
        let (medium, group) = (Medium::of(&source, &pass.sizes)?, group(pod));
        let mark = ReadyMark::of(&self.root, pod::uid(pod), volume);
        let create = move || {
            medium.create(&dir, group, mark.is_set())?;
            mark.set()
        };
        self.writers.run(pod, create).await?;
        Ok(None)
    }

    /// Takes the pod's share of the node's mounts. A refusal is reported for its first volume.
    fn reserve_mounts(&self, pod: &Pod) -> Result<(), MountError> {
        let has_sub_path = |mount: &&VolumeMount| {
            [&mount.sub_path, &mount.sub_path_expr]
                .into_iter()
                .flatten()
                .any(|path| !path.is_empty())
        };
        let mounts = pod::workload_containers(pod).flat_map(|c| c.volume_mounts.iter().flatten());
        let volumes = Vec::from_iter(pod::used_volumes(pod));
        let Some(first) = volumes.first() else {
            return Ok(());
        };
        let reserved = self
            .mounts
            .set(pod, "", volumes.len() + mounts.filter(has_sub_path).count());
        reserved.map_err(|error| MountError::set_up(first, &error.into()))
    }
}

pub(super) fn group(pod: &Pod) -> Option<u32> {
    let group = pod::spec(pod).security_context.as_ref()?.fs_group?;
    u32::try_from(group).ok()
}

fn unsupported(volume: &Volume) -> Error {
    Error::Unsupported(super::source_name(volume).unwrap_or_default())
}

/// The path may be on a hung network mount.
pub(super) async fn check_host_path_off_thread(source: &HostPathVolumeSource) -> Result<(), Error> {
    let source = source.clone();
    threads::run(move || check_host_path(&source)).await?
}

/// The type check of a hostPath, with upstream's messages.
fn check_host_path(source: &HostPathVolumeSource) -> Result<(), Error> {
    let path = Path::new(&source.path);
    let kind = source.type_.as_deref().unwrap_or_default();
    let meta = fs::metadata(path).ok();
    let fail = |expected| Err(Error::HostPathType(source.path.clone(), expected));
    match kind {
        "DirectoryOrCreate" if meta.is_none() => fs::create_dir_all(path).map_err(Error::from),
        "FileOrCreate" if meta.is_none() => create_host_file(path).map_err(Error::from),
        "Directory" | "DirectoryOrCreate" if !meta.as_ref().is_some_and(|m| m.is_dir()) => {
            fail("a directory")
        }
        "File" | "FileOrCreate" if !meta.as_ref().is_some_and(|m| m.is_file()) => fail("a file"),
        "Socket" if !meta.as_ref().is_some_and(|m| m.file_type().is_socket()) => fail("a socket file"),
        "CharDevice" if !meta.as_ref().is_some_and(|m| m.file_type().is_char_device()) => {
            fail("a character device")
        }
        "BlockDevice" if !meta.as_ref().is_some_and(|m| m.file_type().is_block_device()) => {
            fail("a block device")
        }
        _ => Ok(()),
    }
}

/// The file may exist after all: another pod has just created it, or reading its status failed.
fn create_host_file(path: &Path) -> std::io::Result<()> {
    fs::File::options()
        .create(true)
        .append(true)
        .mode(0o644)
        .open(path)
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creating_a_host_file_keeps_existing_content() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "data").unwrap();
        create_host_file(file.path()).unwrap();
        assert_eq!(fs::read_to_string(file.path()).unwrap(), "data");
    }

    #[tokio::test]
    async fn teardown_keeps_the_directory_while_a_mount_may_appear() {
        let root = tempfile::tempdir().unwrap();
        let silent = |_| std::future::pending::<std::io::Result<http::Response<kube::client::Body>>>();
        let client = kube::Client::new(tower::service_fn(silent), "n");
        let node = keelson_client::informer(kube::Api::all(client.clone()), Default::default());
        let objects = Arc::new(Objects::new(client.clone(), Arc::new(|_| {})));
        let volumes = Volumes::new(root.path().into(), "node", &node, client, objects);
        let dir = pod_dir(root.path(), "mounting");
        fs::create_dir_all(&dir).unwrap();
        let change = threads::Change::begin("mounting");
        let refused = volumes.tear_down("mounting").await;
        assert!(matches!(refused, Err(Error::StillChanging)), "{refused:?}");
        assert!(dir.exists());
        drop(change);
        volumes.tear_down("mounting").await.unwrap();
        assert!(!dir.exists());
    }
}
