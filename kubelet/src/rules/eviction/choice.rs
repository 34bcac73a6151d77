//! Chooses the victim for a deficit. Pure.
//!
//! Upstream evicts pods in the order of their rank until the deficit is gone, or no pod is left. This takes the same
//! order, but passes over pods whose eviction would not help. It never evicts a pod that upstream would keep,
//! except one that is already being deleted.

use super::pressure::Deficit;
use super::rank::{self, Candidate, Disk, Parts};
use crate::rules::pod;
use crate::settings::thresholds::Signal;
use std::collections::HashSet;

/// The runtime reports the compressed size of an image. With its unpacked layers it may take this many times as much.
const IMAGE_EXPANSION: u64 = 4;
/// Nothing reports the inodes of an image, so they are estimated from its size.
const IMAGE_BYTES_PER_INODE: u64 = 16 << 10;

/// A pod, and all that its eviction would free apart from images.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    pub candidate: Candidate,
    /// The working set of the pod's cgroup, which includes memory volumes that outlived their writer.
    pub working_set: Option<u64>,
    /// Deleted files that the pod holds open on the file system that is short.
    pub unlinked: Disk,
    /// The part of the candidate's writable layers there that belongs to exited containers.
    pub exited: Disk,
}

/// An image that can be removed once these pods are gone.
#[derive(Clone, Debug)]
pub(crate) struct HeldImage {
    pub bytes: u64,
    pub pod_uids: HashSet<String>,
}

impl Consumer {
    fn used(&self, signal: Signal, parts: Parts) -> u64 {
        let measured = self.candidate.used(signal, parts);
        match signal {
            Signal::Memory => self.working_set.unwrap_or(measured),
            _ => measured.saturating_add(self.unlinked.of(signal)),
        }
    }

    /// Upstream sees neither deleted files nor exited containers. Here they reorder only pods of the same priority.
    fn key(&self, signal: Signal, parts: Parts) -> impl Ord + use<> {
        let used = self.used(signal, parts);
        let visible = used.saturating_sub((self.unlinked + self.exited).of(signal));
        let (known, within, priority, _) = rank::key(&self.candidate, signal, visible);
        (
            known,
            within,
            priority,
            rank::key(&self.candidate, signal, used).3,
        )
    }

    /// A pod with a sandbox and no container may be pulling an image, which nothing measures.
    fn may_be_pulling(&self) -> bool {
        self.candidate.containers.is_empty() && self.candidate.processes > 0
    }
}

/// The pod to evict, or `None` if no eviction can help. `parts` are the files that count for a disk signal.
pub(crate) fn victim(
    mut consumers: Vec<Consumer>,
    images: &[HeldImage],
    deficit: &Deficit,
    parts: Parts,
) -> Option<Candidate> {
    let shortage = &deficit.shortage;
    let used = |one: &Consumer| one.used(shortage.signal, parts);
    consumers.sort_by_cached_key(|one| one.key(shortage.signal, parts));
    // A large user goes even if that does not end the shortage, because it may exhaust what is left.
    let large = (shortage.least / 100).max(shortage.available / 10).max(1);
    let first_large =
        (consumers.iter()).position(|one| used(one) >= large || (parts.images && one.may_be_pulling()));
    // The smaller pods ahead of it go only if they can end the shortage together. Images get the benefit of the
    // doubt only where that may save a pod of a higher rank.
    let expansion = if first_large.is_some() { IMAGE_EXPANSION } else { 1 };
    let suffice = |pods: &[Consumer]| {
        let image_bytes = freed_image_bytes(images, pods).saturating_mul(expansion);
        let of_images = Disk {
            bytes: image_bytes,
            inodes: image_bytes / IMAGE_BYTES_PER_INODE,
        };
        let freed = pods
            .iter()
            .map(used)
            .fold(of_images.of(shortage.signal), u64::saturating_add);
        freed >= deficit.missing
    };
    let small = &consumers[..first_large.unwrap_or(consumers.len())];
    let end = (1..=small.len()).find(|end| suffice(&small[..*end]));
    let first_needed = end.and_then(|end| (0..end).rfind(|start| suffice(&small[*start..end])));
    let chosen = first_needed.or(first_large)?;
    // A pod that is being deleted anyway goes instead, if it is no more important and ends the shortage alone.
    let priority = |one: &Consumer| pod::spec(&one.candidate.pod).priority.unwrap_or(0);
    let substitute = consumers.iter().position(|one| {
        one.candidate.pod.metadata.deletion_timestamp.is_some()
            && priority(one) <= priority(&consumers[chosen])
            && used(one) >= deficit.missing
    });
    Some(consumers.swap_remove(substitute.unwrap_or(chosen)).candidate)
}

fn freed_image_bytes(images: &[HeldImage], evicted: &[Consumer]) -> u64 {
    let uids = HashSet::<&str>::from_iter(evicted.iter().map(|one| pod::uid(&one.candidate.pod)));
    let freed = images
        .iter()
        .filter(|image| image.pod_uids.iter().all(|uid| uids.contains(uid.as_str())));
    freed.map(|image| image.bytes).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::eviction::pressure::{Scope, Shortage};
    use crate::rules::eviction::rank::ContainerUse;
    use rand::{Rng, SeedableRng, rngs::StdRng};
    use serde_json::json;
    use std::sync::Arc;
    use std::time::Duration;

    const THRESHOLD: u64 = 10_000;

    fn consumer(uid: &str, priority: i32, layer_bytes: u64) -> Consumer {
        let pod = json!({"metadata": {"uid": uid}, "spec": {"priority": priority, "containers": []}});
        let mut container = ContainerUse::default();
        container.layer.bytes = layer_bytes;
        let candidate = Candidate {
            pod: Arc::new(serde_json::from_value(pod).unwrap()),
            containers: vec![container],
            ..Candidate::default()
        };
        Consumer {
            candidate,
            ..Consumer::default()
        }
    }

    fn deficit(signal: Signal, missing: u64) -> Deficit {
        let shortage = Shortage {
            signal,
            least: THRESHOLD,
            available: THRESHOLD - missing,
            hard: true,
        };
        Deficit {
            shortage,
            scope: Scope::Node,
            missing,
            age: Duration::ZERO,
        }
    }

    fn image(bytes: u64, users: &[&str]) -> HeldImage {
        let pod_uids = users.iter().map(|uid| (*uid).to_owned()).collect();
        HeldImage { bytes, pod_uids }
    }

    /// The pods that go, one after the other, until the disk has room or no eviction helps.
    fn evicted(pods: &[Consumer], images: &[HeldImage], missing: u64) -> Vec<String> {
        let (mut left, mut gone, mut images) = (pods.to_vec(), Vec::new(), images.to_vec());
        let mut missing = missing;
        while missing > 0
            && let Some(one) = victim(
                left.clone(),
                &images,
                &deficit(Signal::ImageFs, missing),
                Parts::ALL,
            )
        {
            let uid = pod::uid(&one.pod);
            left.retain(|other| pod::uid(&other.candidate.pod) != uid);
            missing = missing.saturating_sub(one.used(Signal::ImageFs, Parts::ALL));
            for image in &mut images {
                if image.pod_uids.remove(uid) && image.pod_uids.is_empty() {
                    missing = missing.saturating_sub(std::mem::take(&mut image.bytes));
                }
            }
            gone.push(uid.to_owned());
        }
        gone
    }

    #[test]
    fn terminating_pod_that_ends_the_shortage_saves_a_running_one() {
        for (priority, missing, expected) in [
            (0, 1000, "terminating"),
            (0, 4500, "running"),
            (1, 1000, "running"),
        ] {
            let mut terminating = consumer("terminating", priority, 4000);
            Arc::make_mut(&mut terminating.candidate.pod)
                .metadata
                .deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
            let pods = [consumer("running", 0, 5000), terminating];
            assert_eq!(evicted(&pods, &[], missing), [expected]);
        }
    }

    #[test]
    fn spares_pods_that_would_free_almost_nothing() {
        let mut pods = vec![consumer("a", 0, 4), consumer("b", 1, 4)];
        assert_eq!(evicted(&pods, &[], 3000), [""; 0]);
        pods.push(consumer("writer", 9, 2000));
        assert_eq!(evicted(&pods, &[], 1000), ["writer"]);
        assert_eq!(evicted(&pods, &[], 3000), ["writer"]);
        assert_eq!(evicted(&pods, &[], THRESHOLD), ["writer"]);
    }

    #[test]
    fn small_pods_go_first_if_they_suffice_together() {
        let pods = [("idle", 0, 1), ("a", 1, 60), ("b", 2, 60), ("important", 9, 5000)];
        let pods = pods.map(|(uid, priority, bytes)| consumer(uid, priority, bytes));
        assert_eq!(evicted(&pods, &[], 100), ["a", "b"]);
        assert_eq!(evicted(&pods, &[], 200), ["important"]);
    }

    #[test]
    fn image_counts_only_if_all_its_users_go() {
        let pods = [
            consumer("a", 0, 1),
            consumer("b", 1, 1),
            consumer("important", 9, 5000),
        ];
        assert_eq!(evicted(&pods, &[image(900, &["b"])], 800), ["b"]);
        assert_eq!(evicted(&pods, &[image(900, &["a", "b"])], 800), ["a", "b"]);
        assert_eq!(
            evicted(&pods, &[image(900, &["a", "important"])], 800),
            ["important"]
        );
        assert_eq!(
            evicted(&pods[..2], &[image(900, &["a", "critical"])], 800),
            [""; 0]
        );
    }

    #[test]
    fn counts_usage_that_no_container_reports() {
        let chosen = |signal, parts, change: fn(&mut Consumer)| {
            let mut pods = vec![consumer("idle", 0, 1), consumer("hidden", 0, 1)];
            change(&mut pods[1]);
            victim(pods, &[], &deficit(signal, 500), parts).map(|one| pod::uid(&one.pod).to_owned())
        };
        let (hidden, nothing) = (Some("hidden".to_owned()), Parts::default());
        assert_eq!(
            chosen(Signal::Memory, nothing, |one| one.working_set = Some(900)),
            hidden
        );
        assert_eq!(
            chosen(Signal::NodeFsInodes, Parts::ALL, |one| one.unlinked.inodes = 900),
            hidden
        );
        let pulling = |one: &mut Consumer| (one.candidate.containers, one.candidate.processes) = (vec![], 1);
        assert_eq!(chosen(Signal::ImageFs, Parts::ALL, pulling), hidden);
        assert_eq!(chosen(Signal::Memory, nothing, pulling), None);
    }

    #[test]
    fn exited_containers_do_not_move_a_pod_ahead_of_less_important_ones() {
        let mut pods = [consumer("low", 0, 2000), consumer("high", 9, 5000)];
        pods[1].exited.bytes = 4000;
        for one in &mut pods {
            let container = json!({"name": "c", "resources": {"requests": {"ephemeral-storage": "3000"}}});
            let spec = Arc::make_mut(&mut one.candidate.pod).spec.as_mut().unwrap();
            spec.containers = vec![serde_json::from_value(container).unwrap()];
        }
        assert_eq!(evicted(&pods, &[], 1000), ["low"]);
        pods[1].exited.bytes = 0;
        assert_eq!(evicted(&pods, &[], 1000), ["high"]);
    }

    #[test]
    fn ignores_files_on_another_file_system() {
        let parts = Parts {
            layers: false,
            ..Parts::ALL
        };
        let pods = vec![consumer("writer", 0, 5000)];
        assert!(victim(pods, &[], &deficit(Signal::NodeFs, 500), parts).is_none());
    }

    /// Upstream takes the shortest run of the ranking that frees enough, or all pods.
    #[test]
    fn evicts_a_subset_of_upstreams_victims_and_ends_the_same_shortages() {
        for seed in 0..500 {
            let mut rng = StdRng::seed_from_u64(seed);
            let sizes: [u64; 8] = std::array::from_fn(|_| 1 << rng.random_range(0..12));
            let pods =
                Vec::from_iter((0..8).map(|rank| consumer(&rank.to_string(), rank as i32, sizes[rank])));
            let missing = rng.random_range(1..4000);
            let enough = (1..=8).find(|end| sizes[..*end].iter().sum::<u64>() >= missing);
            let ranks = Vec::from_iter(
                evicted(&pods, &[], missing)
                    .iter()
                    .map(|uid| uid.parse::<usize>().unwrap()),
            );
            assert!(
                ranks.iter().all(|rank| *rank < enough.unwrap_or(8)),
                "seed {seed}"
            );
            let freed: u64 = ranks.iter().map(|rank| sizes[*rank]).sum();
            assert_eq!(freed >= missing, enough.is_some(), "seed {seed}");
        }
    }
}
