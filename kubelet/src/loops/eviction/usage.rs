//! Measures the node's available resources and its pods' usage for eviction.

use crate::resources::cgroups::Cgroups;
use crate::resources::cri::Cri;
use crate::resources::node_settings::Settings;
use crate::resources::volumes;
use crate::rules::eviction::choice::Consumer;
use crate::rules::eviction::rank::{Candidate, ContainerUse, Disk};
use crate::rules::pod;
use crate::rules::runtime::{labels, sandbox_config};
use crate::settings::thresholds::Left;
use crate::system::machine;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume};
use keelson_base::untrusted::{Usage, WalkError};
use keelson_proto::cri::v1::{ContainerFilter, ContainerState, ContainerStats, UInt64Value};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name of [`of_mounted_files`] among a candidate's volumes. No volume can have it.
const MOUNTED_FILES: &str = "/";

/// Reads the node's available resources.
pub fn left(settings: &Settings) -> Left {
    left_of(
        settings.limits.memory_bytes,
        &settings.root_dir,
        &settings.image_root,
    )
}

/// As [`left`], before the kubelet has started.
pub(crate) fn left_of(memory_bytes: i64, root_dir: &Path, image_root: &Path) -> Left {
    let (threads, threads_max) = machine::threads();
    Left {
        memory_bytes: (
            machine::meminfo("MemAvailable").max(0) as u64,
            memory_bytes.max(0) as u64,
        ),
        nodefs: machine::filesystem(root_dir),
        imagefs: machine::filesystem(image_root),
        threads: ((threads_max - threads).max(0) as u64, threads_max.max(0) as u64),
    }
}

/// Whether images lie on a file system of their own.
pub fn has_own_image_fs(settings: &Settings) -> bool {
    let device = |path: &Path| std::fs::metadata(path).map(|meta| meta.dev()).ok();
    device(&settings.root_dir) != device(&settings.image_root)
}

/// The runtime's figures of one container instance.
pub(crate) struct Sample {
    pod_uid: String,
    pub is_running: bool,
    /// When the writable layer was measured. containerd does that every ten seconds.
    pub layer_time: Option<Timestamp>,
    usage: ContainerUse,
}

/// Reads the figures of all containers.
pub(crate) async fn samples(cri: &Cri) -> Result<Vec<Sample>, tonic::Status> {
    let mut running = cri.list_containers(ContainerFilter::default()).await?;
    running.retain(|container| container.state() == ContainerState::ContainerRunning);
    let sample = |stats: ContainerStats| {
        let (mut attributes, layer) = (stats.attributes?, stats.writable_layer.as_ref());
        let usage = ContainerUse {
            name: attributes
                .labels
                .remove(labels::CONTAINER_NAME)
                .unwrap_or_default(),
            memory: amount(stats.memory.as_ref().and_then(|m| m.working_set_bytes.as_ref())),
            layer: Disk {
                bytes: amount(layer.and_then(|l| l.used_bytes.as_ref())),
                inodes: amount(layer.and_then(|l| l.inodes_used.as_ref())),
            },
            logs: Disk::default(),
        };
        Some(Sample {
            pod_uid: attributes.labels.remove(labels::POD_UID)?,
            is_running: running.iter().any(|container| container.id == attributes.id),
            layer_time: layer.and_then(|l| Timestamp::from_nanosecond(l.timestamp.into()).ok()),
            usage,
        })
    };
    Ok(cri
        .list_container_stats()
        .await?
        .into_iter()
        .filter_map(sample)
        .collect())
}

/// Measures pods; their files only where the disk matters, for that takes time.
pub(crate) async fn measure(
    cgroups: &Cgroups,
    settings: &Settings,
    pods: Vec<Arc<Pod>>,
    samples: Vec<Sample>,
    disk: bool,
) -> Result<Vec<Candidate>, tonic::Status> {
    let (cgroups, settings) = (cgroups.clone(), settings.clone());
    off_thread(move || {
        let one = |pod| candidate(&cgroups, &settings, pod, &samples, disk);
        pods.into_iter().map(one).collect()
    })
    .await
}

/// Measures all that the eviction of each pod would free. `short` is on the file system that is short, if any.
pub(super) async fn consumers(
    cgroups: &Cgroups,
    settings: &Settings,
    pods: Vec<Arc<Pod>>,
    samples: Vec<Sample>,
    short: Option<PathBuf>,
    with_layers: bool,
) -> Result<Vec<Consumer>, tonic::Status> {
    let (cgroups, settings) = (cgroups.clone(), settings.clone());
    let consumer = move |pod: Arc<Pod>| {
        let cgroup = cgroups.pod_parent(&pod);
        let unlinked = |short| super::unlinked::measure(&cgroups.pids(&cgroup), short, with_layers);
        let is_exited = |one: &&Sample| with_layers && !one.is_running && one.pod_uid == pod::uid(&pod);
        Consumer {
            working_set: cgroups.usage(&cgroup).map(|usage| usage.working_set),
            unlinked: short.as_deref().map(unlinked).unwrap_or_default(),
            exited: samples.iter().filter(is_exited).map(|one| one.usage.layer).sum(),
            candidate: candidate(&cgroups, &settings, pod, &samples, short.is_some()),
        }
    };
    off_thread(move || pods.into_iter().map(consumer).collect()).await
}

async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tonic::Status> {
    let joined = tokio::task::spawn_blocking(work).await;
    joined.map_err(|error| tonic::Status::internal(error.to_string()))
}

/// Sums the instances of each of a pod's containers, which share a log directory.
fn containers(pod_uid: &str, samples: &[Sample]) -> Vec<ContainerUse> {
    let mut containers = Vec::<ContainerUse>::new();
    for Sample { usage, .. } in samples.iter().filter(|sample| sample.pod_uid == pod_uid) {
        match containers
            .iter_mut()
            .find(|container| container.name == usage.name)
        {
            Some(sum) => (sum.memory, sum.layer) = (sum.memory + usage.memory, sum.layer + usage.layer),
            None => containers.push(usage.clone()),
        }
    }
    containers
}

fn candidate(
    cgroups: &Cgroups,
    settings: &Settings,
    pod: Arc<Pod>,
    samples: &[Sample],
    disk: bool,
) -> Candidate {
    let logs = PathBuf::from(sandbox_config::log_directory(&settings.pod_logs_dir, &pod));
    let mut containers = containers(pod::uid(&pod), samples);
    for container in containers.iter_mut().filter(|_| disk) {
        container.logs = below(&logs.join(&container.name));
    }
    let volumes = pod::spec(&pod)
        .volumes
        .iter()
        .flatten()
        .filter(|volume| disk && is_on_disk(volume));
    let volume = |volume: &Volume| {
        let path = volumes::host_path(&settings.root_dir, &pod, volume)?;
        Some((volume.name.clone(), charged(&path)))
    };
    let files = disk.then(|| {
        (
            MOUNTED_FILES.to_owned(),
            of_mounted_files(&settings.root_dir, &pod),
        )
    });
    Candidate {
        containers,
        volumes: volumes.filter_map(volume).chain(files).collect(),
        processes: cgroups.processes(&pod),
        pod,
    }
}

fn amount(value: Option<&UInt64Value>) -> u64 {
    value.map_or(0, |value| value.value)
}

pub fn is_on_disk(volume: &Volume) -> bool {
    let source = volume.empty_dir.as_ref();
    source.is_some_and(|source| source.medium.as_deref().unwrap_or_default().is_empty())
}

/// Everything at and below a path that lies on its file system. What vanishes meanwhile does not count.
pub fn below(root: &Path) -> Disk {
    count([root]).0
}

/// What a pod's containers have written to `/etc/hosts` and their termination logs.
pub(crate) fn of_mounted_files(root: &Path, pod: &Pod) -> Disk {
    count(volumes::container_mounts::writable_files(root, pod)).0
}

/// As [`below`], but a tree that is built to defeat the measurement exceeds every limit.
fn charged(root: &Path) -> Disk {
    match count([root]) {
        (_, Some(WalkError::TooDeep)) => Disk {
            bytes: u64::MAX,
            inodes: u64::MAX,
        },
        (disk, _) => disk,
    }
}

/// Returns what could be counted, and the last error.
fn count(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> (Disk, Option<WalkError>) {
    let (mut usage, mut failure) = (Usage::default(), None);
    for path in paths {
        if let Err(error) = usage.add(path.as_ref(), None) {
            tracing::warn!(path = %path.as_ref().display(), %error, "cannot measure all of a pod's files");
            failure = Some(error);
        }
    }
    let (bytes, inodes) = (usage.bytes(), usage.inodes());
    (Disk { bytes, inodes }, failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_of_a_container_count_as_one() {
        let sample = |(pod_uid, name): (&str, &str)| Sample {
            pod_uid: pod_uid.into(),
            is_running: true,
            layer_time: None,
            usage: ContainerUse {
                name: name.into(),
                layer: Disk { bytes: 3, inodes: 1 },
                ..ContainerUse::default()
            },
        };
        let found = containers("p", &[("p", "a"), ("p", "b"), ("p", "a"), ("q", "a")].map(sample));
        let layers = Vec::from_iter(found.iter().map(|one| (one.name.as_str(), one.layer.bytes)));
        assert_eq!(layers, [("a", 6), ("b", 3)]);
    }

    #[test]
    fn files_below_a_directory_count_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (inner, outside) = (dir.path().join("a/b"), tempfile::tempdir().unwrap());
        std::fs::create_dir_all(&inner).unwrap();
        std::fs::write(outside.path().join("big"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink(outside.path(), inner.join("link")).unwrap();
        std::fs::write(inner.join("file"), vec![1; 100_000]).unwrap();
        let found = below(dir.path());
        assert_eq!(found.inodes, 5);
        assert!((100_000..1 << 20).contains(&found.bytes), "{found:?}");
        assert_eq!(below(&dir.path().join("nowhere")), Disk::default());
    }
}
