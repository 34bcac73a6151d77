//! Image garbage collection: removes unused images, least recently used first, when the disk fills or they grow too old.
//!
//! Pinned images, the sandbox image and those named in [`KEPT_FILE`] are never removed. Until the kubelet knows all
//! its pods, [`NAMED_FILE`] stands in for them.

use crate::pods::ListPods;
use crate::resources::cri::Cri;
use crate::resources::images::access::Access;
use crate::rules::eviction::choice::HeldImage;
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::settings::values::{Ages, Marks};
use crate::system::{checkpoint, machine};
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::EventType;
use keelson_client::Informer;
use keelson_client::Recorder;
use keelson_proto::cri::v1::{ContainerFilter, Image};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::Code;

/// How often upstream looks.
const INTERVAL: Duration = Duration::from_secs(300);

/// Below the root directory: the full names of images to keep, one per line. containerd 1.6 cannot pin images.
const KEPT_FILE: &str = "keelson-kept-images";
const KEPT_BYTES_MAX: u64 = 4 << 20;
/// Below the root directory: the images that the node's pods named last. They may have no container yet.
const NAMED_FILE: &str = "pod_images.json";
/// The uid of those pods.
const UNKNOWN_POD: &str = "?";
/// The shortest time between two writes of that file.
const RECORD_PAUSE: Duration = Duration::from_secs(5);

/// What image garbage collection uses.
pub(crate) struct Inputs {
    pub cri: Cri,
    pub recorder: Recorder,
    pub node: Informer<Node>,
    pub node_name: String,
    pub marks: Marks,
    pub ages: Ages,
    pub access: Arc<Access>,
    pub last_used: Arc<Mutex<HashMap<String, Instant>>>,
    pub root: PathBuf,
}

/// Collects images periodically.
pub(crate) async fn run(inputs: Inputs, pods: Arc<dyn ListPods>) {
    // Usually the pods are known by then. The first pass starts the ages of the images.
    tokio::time::sleep(2 * RECORD_PAUSE).await;
    loop {
        if let Err(status) = once(&inputs, &*pods).await {
            tracing::warn!(error = %crate::resources::cri::describe(&status), "image garbage collection failed");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Keeps [`NAMED_FILE`] current. `changes` signals every change of the pods.
pub(crate) async fn record_names(root: PathBuf, pods: Arc<dyn ListPods>, mut changes: watch::Receiver<()>) {
    let mut recorded = None;
    loop {
        tokio::time::sleep(RECORD_PAUSE).await;
        changes.mark_unchanged();
        if pods.uids().is_none() {
            continue;
        }
        let names = BTreeSet::from_iter(pods.running().iter().flat_map(|pod| named_by(pod)));
        if recorded.as_ref() != Some(&names) {
            let path = root.join(NAMED_FILE);
            let write = tokio::task::spawn_blocking(move || checkpoint::write(&path, &names).map(|()| names));
            let written = write.await.unwrap_or_else(|error| Err(error.into()));
            recorded = written
                .inspect_err(|error| tracing::warn!(%error, "cannot write {NAMED_FILE}"))
                .ok();
        }
        let _ = tokio::time::timeout(INTERVAL, changes.changed()).await;
    }
}

fn named_by(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod::spec(pod).volumes.iter().flatten();
    let of_volumes = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
    of_volumes.chain(pod::members(pod).filter_map(|member| member.container.image.clone()))
}

/// Where the runtime keeps images.
pub async fn root(cri: &Cri) -> Result<PathBuf, tonic::Status> {
    let info = cri.image_fs_info().await?;
    let reported = info.image_filesystems.into_iter().find_map(|f| f.fs_id);
    Ok(reported.map_or("/".into(), |id| id.mountpoint.into()))
}

async fn once(inputs: &Inputs, pods: &dyn ListPods) -> Result<(), tonic::Status> {
    let fs = machine::filesystem(&root(&inputs.cri).await?);
    let wanted = to_free(fs.bytes, fs.bytes_available, inputs.marks);
    let freed = free(inputs, pods, wanted).await?;
    if freed < wanted {
        let message = format!(
            "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, but \
             only found {freed} bytes eligible to free."
        );
        inputs.recorder.event_on(
            super::this_node(&inputs.node, &inputs.node_name),
            EventType::Warning,
            "FreeDiskSpaceFailed",
            message,
        );
    }
    Ok(())
}

/// Removes expired images, and further unused ones until `wanted` bytes are freed. Returns the bytes freed.
pub(crate) async fn free(inputs: &Inputs, pods: &dyn ListPods, wanted: u64) -> Result<u64, tonic::Status> {
    Ok(remove(inputs, pods, wanted, inputs.ages).await?.0)
}

/// Removes all unused images, however recently they were used, because the alternative is to evict a pod.
/// Returns the bytes freed, and the images that could be removed after their users.
pub(super) async fn free_all(
    inputs: &Inputs,
    pods: &dyn ListPods,
) -> Result<(u64, Vec<HeldImage>), tonic::Status> {
    let ages = Ages {
        min: Duration::ZERO,
        ..inputs.ages
    };
    remove(inputs, pods, u64::MAX, ages).await
}

fn held(images: &[Image], users: &HashMap<String, HashSet<String>>) -> Vec<HeldImage> {
    let held = images
        .iter()
        .filter(|image| !image.pinned)
        .map(|image| HeldImage {
            bytes: image.size,
            pod_uids: names(image)
                .filter_map(|name| users.get(name))
                .flatten()
                .cloned()
                .collect(),
        });
    held.filter(|image| !image.pod_uids.is_empty()).collect()
}

async fn remove(
    inputs: &Inputs,
    pods: &dyn ListPods,
    wanted: u64,
    ages: Ages,
) -> Result<(u64, Vec<HeldImage>), tonic::Status> {
    let began = Instant::now();
    let (images, users) = (inputs.cri.list_images().await?, users(inputs, pods).await?);
    let held = held(&images, &users);
    let candidates = unused(images.clone(), &users.into_keys().collect());
    let idle = idle_times(&mut inputs.last_used.lock(), &images, candidates, began);
    let mut freed = 0;
    for (time, image) in idle {
        // A pod may have asked for the image since the listing.
        let is_wanted = inputs
            .last_used
            .lock()
            .get(&image.id)
            .is_some_and(|at| *at > began);
        if is_wanted || !is_due(time, freed < wanted, ages) {
            continue;
        }
        match inputs.cri.remove_image(&image.id).await {
            Ok(()) => {
                tracing::info!(image = image.id, bytes = image.size, "removed an unused image");
                inputs.access.forget(&image.id);
                freed += image.size;
            }
            Err(status) => tracing::warn!(
                image = image.id,
                error = status.message(),
                "failed to remove an image"
            ),
        }
    }
    Ok((freed, held))
}

/// The uids of the pods that use each image id or name. An empty uid stands for the node.
async fn users(
    inputs: &Inputs,
    pods: &dyn ListPods,
) -> Result<HashMap<String, HashSet<String>>, tonic::Status> {
    let mut users = HashMap::<String, HashSet<String>>::new();
    for mut container in inputs.cri.list_containers(ContainerFilter::default()).await? {
        let uid = container.labels.remove(labels::POD_UID).unwrap_or_default();
        for name in [
            container.image_ref,
            container.image_id,
            container.image.unwrap_or_default().image,
        ] {
            users.entry(name).or_default().insert(uid.clone());
        }
    }
    // These have no container that refers to them, or none yet.
    let mut named = HashMap::<String, HashSet<String>>::new();
    named.extend(
        inputs
            .cri
            .sandbox_image()
            .await?
            .map(|name| (name, [String::new()].into())),
    );
    if pods.uids().is_none() {
        let recorded: Option<BTreeSet<String>> = checkpoint::read(&inputs.root.join(NAMED_FILE))?;
        let recorded =
            recorded.ok_or_else(|| tonic::Status::unavailable("the node's pods are not known yet"))?;
        for name in recorded {
            named.entry(name).or_default().insert(UNKNOWN_POD.to_owned());
        }
    }
    for pod in pods.running() {
        for name in named_by(&pod) {
            named.entry(name).or_default().insert(pod::uid(&pod).to_owned());
        }
    }
    named.retain(|name, _| crate::resources::images::name::parse(name).is_ok());
    for (name, uids) in named {
        match inputs.cri.image_status(&name).await {
            Ok(Some(image)) => users.entry(image.id).or_default().extend(uids),
            Ok(None) => {}
            // One pod's name that the runtime rejects must not stop the collection.
            Err(status)
                if matches!(status.code(), Code::Unknown | Code::InvalidArgument) && !uids.contains("") =>
            {
                tracing::warn!(image = name, error = status.message(), "cannot look up an image");
            }
            Err(status) => return Err(status),
        }
    }
    let kept = read_kept(&inputs.root.join(KEPT_FILE))
        .map_err(|error| tonic::Status::internal(format!("read {KEPT_FILE}: {error}")))?;
    for name in kept {
        users.entry(name).or_default().insert(String::new());
    }
    Ok(users)
}

fn names(image: &Image) -> impl Iterator<Item = &String> {
    [&image.id]
        .into_iter()
        .chain(&image.repo_tags)
        .chain(&image.repo_digests)
}

/// The names in the file; none if it is missing.
fn read_kept(path: &Path) -> std::io::Result<Vec<String>> {
    let mut text = Vec::new();
    match std::fs::File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        file => _ = file?.take(KEPT_BYTES_MAX).read_to_end(&mut text)?,
    }
    Ok(String::from_utf8_lossy(&text)
        .lines()
        .map(str::to_owned)
        .collect())
}

/// Updates `last_used` and returns for how long each candidate has been unused, the longest first.
/// An image without a record has been unused since `unknown_since`.
fn idle_times(
    last_used: &mut HashMap<String, Instant>,
    all: &[Image],
    candidates: Vec<Image>,
    unknown_since: Instant,
) -> Vec<(Duration, Image)> {
    let (before, now) = (std::mem::take(last_used), Instant::now());
    last_used.extend(all.iter().map(|image| (image.id.clone(), now)));
    last_used.extend(
        candidates
            .iter()
            .map(|image| (image.id.clone(), *before.get(&image.id).unwrap_or(&unknown_since))),
    );
    let idle = |image: Image| (now.duration_since(last_used[&image.id]), image);
    let mut idle = Vec::from_iter(candidates.into_iter().map(idle));
    idle.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
    idle
}

fn is_due(idle: Duration, lacks_space: bool, ages: Ages) -> bool {
    (lacks_space && idle >= ages.min) || ages.max.is_some_and(|max| idle >= max)
}

/// Bytes to free; zero below the high mark.
fn to_free(capacity: u64, available: u64, marks: Marks) -> u64 {
    // Some file systems report more available space than they have.
    let available = available.min(capacity);
    if marks.high_percent >= 100 || capacity == 0 || 100 - available * 100 / capacity < marks.high_percent {
        return 0;
    }
    (capacity * (100 - marks.low_percent.min(100)) / 100).saturating_sub(available)
}

/// Images of no container, largest first; pinned ones (the sandbox image) never.
fn unused(images: Vec<Image>, used: &HashSet<String>) -> Vec<Image> {
    let in_use = |image: &Image| names(image).any(|name| used.contains(name));
    let mut out: Vec<Image> = images.into_iter().filter(|i| !i.pinned && !in_use(i)).collect();
    out.sort_by_key(|i| std::cmp::Reverse(i.size));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_disk_asks_for_space() {
        let marks = Marks {
            high_percent: 85,
            low_percent: 80,
        };
        assert_eq!(to_free(100, 16, marks), 0);
        assert_eq!(to_free(100, 15, marks), 5);
        assert_eq!(to_free(0, 0, marks), 0);
        assert_eq!(to_free(100, 120, marks), 0);
        assert_eq!(
            to_free(
                100,
                0,
                Marks {
                    high_percent: 100,
                    low_percent: 80
                }
            ),
            0
        );
        let image = |id: &str, size, pinned| Image {
            id: id.into(),
            size,
            pinned,
            ..Image::default()
        };
        let left = unused(
            vec![image("a", 1, false), image("b", 2, false), image("c", 3, true)],
            &HashSet::from(["a".to_owned()]),
        );
        assert_eq!(left.iter().map(|i| i.id.as_str()).collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn images_in_the_kept_file_are_no_candidates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(KEPT_FILE);
        let candidates = || {
            let images = ["a.example/kept:1", "a.example/other:1"].map(|name| Image {
                repo_tags: vec![name.into()],
                ..Image::default()
            });
            unused(images.into(), &read_kept(&path).unwrap().into_iter().collect()).len()
        };
        assert_eq!(candidates(), 2);
        std::fs::write(&path, "a.example/kept:1\n").unwrap();
        assert_eq!(candidates(), 1);
    }

    #[test]
    fn removes_images_within_the_age_limits() {
        let due = |lacks_space, max: Option<u64>| {
            let ages = Ages {
                min: Duration::from_secs(10),
                max: max.map(Duration::from_secs),
            };
            [1, 20, 50].map(|idle| is_due(Duration::from_secs(idle), lacks_space, ages))
        };
        assert_eq!(due(false, None), [false; 3]);
        assert_eq!(due(true, None), [false, true, true]);
        assert_eq!(due(false, Some(30)), [false, false, true]);
    }

    #[test]
    fn least_recently_used_image_comes_first_and_a_new_one_last() {
        let images = ["new", "oldest", "old"].map(|id| Image {
            id: id.into(),
            ..Image::default()
        });
        let now = Instant::now();
        let ago = |ms| now - Duration::from_millis(ms);
        let mut last_used = HashMap::from([("old".into(), ago(20)), ("oldest".into(), ago(50))]);
        let idle = idle_times(&mut last_used, &images, images.to_vec(), now);
        assert_eq!(
            Vec::from_iter(idle.iter().map(|(_, image)| &image.id)),
            ["oldest", "old", "new"]
        );
    }
}
