//! Cached space and inode usage of pod volumes.
//!
//! Each volume has at most one measurement in flight, so a hung mount costs one thread and delays one request briefly.

use crate::loops::eviction::usage;
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::volumes;
use crate::rules::pod;
use crate::system::machine::{self, FsFigures};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const LIFETIME: SignedDuration = SignedDuration::from_secs(60);
/// How long a request waits for the measurements that it started.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The usage of a file system, or of a directory in one.
#[derive(Clone, Copy)]
pub struct DiskUsage {
    pub time: Timestamp,
    pub fs: FsFigures,
    pub bytes: u64,
    pub inodes: u64,
}

impl DiskUsage {
    pub fn of_filesystem(path: &Path) -> Self {
        let fs = machine::filesystem(path);
        let bytes = nix::sys::statvfs::statvfs(path).map_or(0, |s| {
            s.blocks().saturating_sub(s.blocks_free()) * s.fragment_size()
        });
        DiskUsage {
            time: Timestamp::now(),
            fs,
            bytes,
            inodes: fs.inodes.saturating_sub(fs.inodes_free),
        }
    }

    pub fn of_directory(path: &Path) -> Self {
        let used = usage::below(path);
        DiskUsage {
            bytes: used.bytes,
            inodes: used.inodes,
            ..Self::of_filesystem(path)
        }
    }
}

/// A measured volume.
pub struct VolumeStats {
    pub pod: Arc<Pod>,
    pub name: String,
    pub claim: Option<String>,
    /// Whether it counts as the pod's ephemeral storage.
    pub is_local: bool,
    pub usage: DiskUsage,
}

#[derive(Default)]
struct Entry {
    measuring: bool,
    usage: Option<DiskUsage>,
}

/// The latest measurements, by path.
#[derive(Default)]
pub struct Cache(Mutex<HashMap<PathBuf, Arc<Mutex<Entry>>>>);

impl Cache {
    /// The volumes of `pods` that have been measured. Starts the measurements that are due.
    pub async fn get(&self, root: &Path, pods: &[Arc<Pod>]) -> Vec<VolumeStats> {
        let (mut wanted, mut started) = (Vec::new(), Vec::new());
        for pod in pods.iter().filter(|pod| pod::phase(pod) == "Running") {
            for volume in pod::spec(pod)
                .volumes
                .iter()
                .flatten()
                .filter(|volume| volume.host_path.is_none())
            {
                let Some(path) = volumes::host_path(root, pod, volume) else {
                    continue;
                };
                let is_local = usage::is_on_disk(volume) || volume.config_map.is_some();
                let entry = self.0.lock().entry(path.clone()).or_default().clone();
                started.extend(refresh(entry.clone(), path, is_local));
                wanted.push((pod, volume, is_local, entry));
            }
        }
        // Entries that neither a request nor a measurement holds belong to pods that are gone.
        self.0.lock().retain(|_, entry| Arc::strong_count(entry) > 1);
        let _ = tokio::time::timeout(TIMEOUT, futures::future::join_all(started)).await;
        wanted
            .into_iter()
            .filter_map(|(pod, volume, is_local, entry)| {
                let usage = entry.lock().usage?;
                Some(VolumeStats {
                    pod: pod.clone(),
                    name: volume.name.clone(),
                    claim: volumes::claims::name(pod, volume),
                    is_local,
                    usage,
                })
            })
            .collect()
    }
}

fn refresh(entry: Arc<Mutex<Entry>>, path: PathBuf, is_local: bool) -> Option<tokio::task::JoinHandle<()>> {
    let is_fresh = entry
        .lock()
        .usage
        .is_some_and(|usage| usage.time + LIFETIME > Timestamp::now());
    if is_fresh || std::mem::replace(&mut entry.lock().measuring, true) {
        return None;
    }
    let measure = if is_local {
        DiskUsage::of_directory
    } else {
        DiskUsage::of_filesystem
    };
    Some(tokio::task::spawn_blocking(move || {
        let started = std::time::Instant::now();
        let usage = path.is_dir().then(|| measure(&path));
        let source = if is_local { "du" } else { "statfs" };
        activity::time(
            &ACTIVITY.volume_measurements,
            &[("metric_source", source)],
            started,
        );
        *entry.lock() = Entry {
            measuring: false,
            usage,
        };
    }))
}
