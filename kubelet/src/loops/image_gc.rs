//! Image garbage collection: removes unused images, least recently used first, when the disk fills or they grow too old.
//!
//! Pinned images, the sandbox image and those named in [`KEPT_FILE`] are never removed.

use crate::pods::ListPods;
use crate::resources::cri::Cri;
use crate::resources::images::access::Access;
use crate::rules::eviction::choice::HeldImage;
use crate::rules::pod;
use crate::rules::runtime::labels;
use crate::settings::values::{Ages, Marks};
use crate::system::machine;
use k8s_openapi::api::core::v1::Node;
use keelson_client::EventType;
use keelson_client::Informer;
use keelson_client::Recorder;
use keelson_proto::cri::v1::{ContainerFilter, Image};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::Code;

/// How often upstream looks.
const INTERVAL: Duration = Duration::from_secs(300);

/// Below the root directory: the full names of images to keep, one per line. containerd 1.6 cannot pin images.
pub(crate) const KEPT_FILE: &str = "keelson-kept-images";
const KEPT_BYTES_MAX: u64 = 4 << 20;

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
    pub kept_file: PathBuf,
}

/// Collects images periodically.
pub(crate) async fn run(inputs: Inputs, pods: Arc<dyn ListPods>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Err(status) = once(&inputs, &*pods).await {
            tracing::warn!(error = %crate::resources::cri::describe(&status), "image garbage collection failed");
        }
    }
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
    remove(inputs, pods, wanted, inputs.ages).await
}

/// Removes all unused images, however recently they were used, because the alternative is to evict a pod.
pub(super) async fn free_all(inputs: &Inputs, pods: &dyn ListPods) -> Result<u64, tonic::Status> {
    let ages = Ages {
        min: Duration::ZERO,
        ..inputs.ages
    };
    remove(inputs, pods, u64::MAX, ages).await
}

/// The images in use that could be removed after their users.
pub(super) async fn held(inputs: &Inputs, pods: &dyn ListPods) -> Result<Vec<HeldImage>, tonic::Status> {
    let (images, users) = (inputs.cri.list_images().await?, users(inputs, pods).await?);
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
    Ok(held.filter(|image| !image.pod_uids.is_empty()).collect())
}

async fn remove(inputs: &Inputs, pods: &dyn ListPods, wanted: u64, ages: Ages) -> Result<u64, tonic::Status> {
    let images = inputs.cri.list_images().await?;
    let candidates = unused(images.clone(), &users(inputs, pods).await?.into_keys().collect());
    // Images that this process never used can go at once.
    let unknown_since = Instant::now()
        .checked_sub(inputs.ages.min)
        .unwrap_or_else(Instant::now);
    let idle = idle_times(&mut inputs.last_used.lock(), &images, candidates, unknown_since);
    let mut freed = 0;
    for image in plan_removals(idle, wanted, ages) {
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
    Ok(freed)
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
    for pod in pods.running() {
        let volumes = pod::spec(&pod).volumes.iter().flatten();
        let of_volumes = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
        for name in of_volumes.chain(pod::members(&pod).filter_map(|member| member.container.image.clone())) {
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
    let kept = read_kept(&inputs.kept_file)
        .map_err(|error| tonic::Status::internal(format!("read {}: {error}", inputs.kept_file.display())))?;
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

/// Updates `last_used` and returns for how long each candidate has been unused.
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
    candidates
        .into_iter()
        .map(|image| (now.duration_since(last_used[&image.id]), image))
        .collect()
}

fn plan_removals(mut idle: Vec<(Duration, Image)>, mut wanted: u64, ages: Ages) -> Vec<Image> {
    idle.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
    let due = idle.into_iter().take_while(|(time, image)| {
        let is_due = (wanted > 0 && *time >= ages.min) || ages.max.is_some_and(|max| *time >= max);
        wanted = wanted.saturating_sub(image.size);
        is_due
    });
    due.map(|(_, image)| image).collect()
}

/// Bytes to free; zero below the high mark.
fn to_free(capacity: u64, available: u64, marks: Marks) -> u64 {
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
    fn removes_least_recently_used_images_within_the_age_limits() {
        let removed = |wanted, max: Option<u64>| -> Vec<String> {
            let idle = [("new", 1, 900), ("oldest", 50, 1), ("old", 20, 5)].map(|(id, idle, size)| {
                (
                    Duration::from_secs(idle),
                    Image {
                        id: id.into(),
                        size,
                        ..Image::default()
                    },
                )
            });
            let ages = Ages {
                min: Duration::from_secs(10),
                max: max.map(Duration::from_secs),
            };
            plan_removals(idle.into(), wanted, ages)
                .into_iter()
                .map(|image| image.id)
                .collect()
        };
        assert!(removed(0, None).is_empty());
        assert_eq!(removed(1, None), ["oldest"]);
        assert_eq!(removed(u64::MAX, None), ["oldest", "old"]);
        assert_eq!(removed(0, Some(30)), ["oldest"]);
    }
}
