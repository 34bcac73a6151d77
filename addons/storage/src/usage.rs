//! Measures this node's volumes and reports those that are missing or have outgrown their claims.
//!
//! This also covers volumes with a quota, because a pod can move its own files to another project.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_base::metrics::Registry;
use keelson_base::untrusted::Usage;
use keelson_client::{EventType, Informer, Recorder};
use keelson_machinery::quantity::Quantity;
use kube::ResourceExt;
use prometheus_client::metrics::gauge::Gauge;

use crate::{directory, volume};

/// The pause between rounds is at least this long, and `IDLE_FACTOR` times as long as the last round.
const PAUSE_MIN: Duration = Duration::from_secs(30);
const IDLE_FACTOR: u32 = 50;
/// A volume with very many files must not keep the others from being measured.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Events expire after an hour, so a lasting excess is reported again.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(1800);

pub struct Meter {
    recorder: Recorder,
    node: String,
    data_dir: PathBuf,
    oversized: Gauge,
    /// When each volume that is missing, too large or cannot be measured was last reported.
    reported: HashMap<String, Instant>,
}

impl Meter {
    pub fn new(recorder: Recorder, node: String, data_dir: PathBuf, registry: &Registry) -> Self {
        let oversized = Gauge::default();
        let help = "Volumes on this node that use more than their capacity";
        registry.register("keelson_local_storage_oversized_volumes", help, oversized.clone());
        Self {
            recorder,
            node,
            data_dir,
            oversized,
            reported: HashMap::new(),
        }
    }

    pub async fn run(mut self, volumes: Informer<PersistentVolume>) {
        volumes.synced().await;
        loop {
            let (began, mut oversized) = (Instant::now(), 0);
            self.reported.retain(|_, at| at.elapsed() < EVENT_REPEAT_INTERVAL);
            for volume in volumes.list() {
                oversized += i64::from(self.check(&volume).await);
            }
            self.oversized.set(oversized);
            tokio::time::sleep(PAUSE_MIN.max(began.elapsed() * IDLE_FACTOR)).await;
        }
    }

    /// Returns whether the volume is known to be too large.
    async fn check(&mut self, volume: &PersistentVolume) -> bool {
        if is_missing(volume, &self.node, &self.data_dir) {
            self.report(
                volume,
                "VolumeMissing",
                "has lost its directory; is its disk mounted?",
            );
        }
        let path = bound_directory(volume, &self.node, &self.data_dir);
        let Some((path, capacity)) = path
            .filter(|path| path.exists())
            .zip(volume::capacity_bytes(volume))
        else {
            return false;
        };
        match measure(path).await {
            Ok(used) if used <= capacity => false,
            Ok(used) => {
                let [used, capacity] = [used, capacity].map(|bytes| Quantity::from_bytes(bytes as i64));
                self.report(
                    volume,
                    "VolumeOverCapacity",
                    &format!("uses {used}, more than its capacity of {capacity}"),
                );
                true
            }
            Err(error) => {
                self.report(
                    volume,
                    "VolumeNotMeasured",
                    &format!("cannot be measured: {error}"),
                );
                false
            }
        }
    }

    fn report(&mut self, volume: &PersistentVolume, reason: &str, detail: &str) {
        let name = volume.name_any();
        if self.reported.contains_key(&name) {
            return;
        }
        let message = format!("Volume {name} on node {} {detail}", self.node);
        tracing::warn!("{message}");
        let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
        let object = claim.unwrap_or_else(|| keelson_client::events::reference(volume));
        self.recorder
            .event_on(object, EventType::Warning, reason, message);
        self.reported.insert(name, Instant::now());
    }
}

/// The directory of a bound volume on this node.
fn bound_directory<'a>(volume: &'a PersistentVolume, node: &str, data_dir: &Path) -> Option<&'a Path> {
    let is_own = volume::node(volume) == Some(node) && volume::phase(volume) == "Bound";
    let path = volume::path(volume).map(Path::new);
    path.filter(|path| is_own && directory::is_of(data_dir, &volume.name_any(), path))
}

fn is_missing(volume: &PersistentVolume, node: &str, data_dir: &Path) -> bool {
    volume.annotations().contains_key(volume::CREATED)
        && bound_directory(volume, node, data_dir).is_some_and(|path| !path.is_dir())
}

/// The readiness check. Anyone may read its reason, so that names no claim.
pub(crate) fn require_directories(
    volumes: &[Arc<PersistentVolume>],
    node: &str,
    data_dir: &Path,
) -> Result<(), String> {
    match volumes
        .iter()
        .filter(|volume| is_missing(volume, node, data_dir))
        .count()
    {
        0 => Ok(()),
        count => Err(format!(
            "{} lacks {count} of this node's volumes: mount its disk, or delete the claims with the event \
             VolumeMissing",
            data_dir.display()
        )),
    }
}

/// The bytes on disk.
async fn measure(path: &Path) -> io::Result<u64> {
    let (path, deadline) = (path.to_owned(), Instant::now() + MEASUREMENT_TIMEOUT);
    let measured = tokio::task::spawn_blocking(move || {
        let mut usage = Usage::default();
        usage.add(&path, Some(deadline))?;
        Ok(usage.bytes())
    });
    measured.await?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_bound_volume_of_this_node_whose_directory_has_gone_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pvc-1_shop_data");
        let passes = |node: &str, phase: &str, mark: &str| {
            let annotations =
                json!({(volume::PROVISIONED_BY): volume::PROVISIONER, (volume::NODE): node, mark: "true"});
            let found = json!({
                "metadata": {"name": "pvc-1", "annotations": annotations},
                "spec": {"local": {"path": path}}, "status": {"phase": phase},
            });
            require_directories(
                &[Arc::new(serde_json::from_value(found).unwrap())],
                "one",
                dir.path(),
            )
            .is_ok()
        };
        assert!(!passes("one", "Bound", volume::CREATED));
        assert!(passes("two", "Bound", volume::CREATED));
        assert!(passes("one", "Released", volume::CREATED));
        assert!(passes("one", "Bound", "other"));
        std::fs::create_dir(&path).unwrap();
        assert!(passes("one", "Bound", volume::CREATED));
    }
}
