//! Cached space and inode usage of pod volumes, from their CSI driver or their file system.
//!
//! Each volume has at most one measurement in flight, so a hung mount costs one thread and delays one request briefly.

use crate::loops::eviction::usage;
use crate::resources::activity::{self, ACTIVITY};
use crate::resources::shares::{Owner, Shares};
use crate::resources::threads;
use crate::resources::volumes;
use crate::resources::volumes::csi::{self, Drivers, usage::Reported};
use crate::rules::pod;
use crate::settings::pools;
use crate::system::machine::{self, FsFigures};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const LIFETIME: SignedDuration = SignedDuration::from_secs(60);
/// How long a request waits for the measurements that it started.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Walks of directories on the node's disk. They have their own pool, because a `statfs` can hang with its server.
static WALKS: LazyLock<Shares> = LazyLock::new(|| Shares::new(pools::MEASUREMENTS));
static STATFS_CALLS: LazyLock<Shares> = LazyLock::new(|| Shares::new(pools::MEASUREMENTS));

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

    fn of_report(Reported { bytes, inodes }: Reported) -> Self {
        let amount = |number: i64| number.max(0).cast_unsigned();
        DiskUsage {
            time: Timestamp::now(),
            fs: FsFigures {
                bytes: amount(bytes.total),
                bytes_available: amount(bytes.available),
                inodes: amount(inodes.total),
                inodes_free: amount(inodes.available),
            },
            bytes: amount(bytes.used),
            inodes: amount(inodes.used),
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
    /// When the driver last failed. It is not asked again at every request.
    failed_at: Option<Timestamp>,
    usage: Option<DiskUsage>,
}

/// The latest measurements, by path.
#[derive(Default)]
pub struct Cache {
    entries: Mutex<HashMap<PathBuf, Arc<Mutex<Entry>>>>,
    drivers: Option<Arc<Drivers>>,
}

impl Cache {
    /// A cache that asks the CSI drivers that report usage.
    pub(crate) fn with_drivers(drivers: Arc<Drivers>) -> Self {
        Cache {
            entries: Mutex::default(),
            drivers: Some(drivers),
        }
    }

    /// The volumes of `pods` that have been measured. Starts the measurements that are due.
    pub async fn get(&self, root: &Path, pods: &[Arc<Pod>]) -> Vec<VolumeStats> {
        let (mut wanted, mut started) = (Vec::new(), Vec::new());
        for pod in pods.iter().filter(|pod| pod::phase(pod) == "Running") {
            let namespace = pod::namespace(pod);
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
                let entry = self.entries.lock().entry(path.clone()).or_default().clone();
                let due = refresh(
                    entry.clone(),
                    path,
                    is_local,
                    self.drivers.clone(),
                    Owner::namespace(namespace),
                );
                started.extend(due.map(|task| tokio::spawn(threads::for_namespace(namespace, task))));
                wanted.push((pod, volume, is_local, entry));
            }
        }
        // Entries that neither a request nor a measurement holds belong to pods that are gone.
        self.entries
            .lock()
            .retain(|_, entry| Arc::strong_count(entry) > 1);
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

/// The measurement of a volume, if one is due.
fn refresh(
    entry: Arc<Mutex<Entry>>,
    path: PathBuf,
    is_local: bool,
    drivers: Option<Arc<Drivers>>,
    owner: Owner,
) -> Option<impl Future<Output = ()>> {
    {
        let mut entry = entry.lock();
        let measured = entry.usage.map(|usage| usage.time).or(entry.failed_at);
        let is_fresh = measured.is_some_and(|time| time + LIFETIME > Timestamp::now());
        if is_fresh || std::mem::replace(&mut entry.measuring, true) {
            return None;
        }
    }
    Some(async move {
        let started = std::time::Instant::now();
        let report = match &drivers {
            Some(drivers) => csi::usage::ask(drivers, &path).await,
            None => None,
        };
        let mut next = Entry::default();
        let source = match report {
            Some(Ok(report)) => {
                next.usage = Some(DiskUsage::of_report(report));
                "csi"
            }
            Some(Err(error)) => {
                tracing::warn!(path = %path.display(), %error, "cannot get a volume's usage from its CSI driver");
                next.failed_at = Some(Timestamp::now());
                "csi"
            }
            None => {
                let (source, measure): (_, fn(&Path) -> DiskUsage) = match is_local {
                    true => ("du", DiskUsage::of_directory),
                    false => ("statfs", DiskUsage::of_filesystem),
                };
                let pool = if is_local { &WALKS } else { &STATFS_CALLS };
                let _share = pool.wait(owner, 1).await;
                let usage = threads::run(move || path.is_dir().then(|| measure(&path)));
                next.usage = usage.await.ok().flatten();
                source
            }
        };
        activity::time(
            &ACTIVITY.volume_measurements,
            &[("metric_source", source)],
            started,
        );
        *entry.lock() = next;
    })
}
