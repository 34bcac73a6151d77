//! Ranks pods for eviction and words the eviction messages, as upstream does. Pure.

use super::pressure::Shortage;
use crate::quantity;
use crate::rules::pod;
use crate::rules::runtime::resources;
use crate::settings::thresholds::Signal;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_machinery::quantity::Quantity;
use std::cmp::Reverse;
use std::sync::Arc;

/// Bytes and files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub bytes: u64,
    pub inodes: u64,
}

impl std::ops::Add for Disk {
    type Output = Disk;

    fn add(self, other: Disk) -> Disk {
        Disk {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }
}

impl std::iter::Sum for Disk {
    fn sum<I: Iterator<Item = Disk>>(all: I) -> Disk {
        all.fold(Disk::default(), std::ops::Add::add)
    }
}

/// What one container uses.
#[derive(Clone, Debug, Default)]
pub struct ContainerUse {
    pub name: String,
    pub memory: u64,
    /// The writable layer.
    pub layer: Disk,
    pub logs: Disk,
}

/// A pod that may have to go, and what it uses.
#[derive(Clone, Debug, Default)]
pub struct Candidate {
    pub pod: Arc<Pod>,
    /// Without figures where the runtime had none.
    pub containers: Vec<ContainerUse>,
    /// Each emptyDir on a disk, by its volume's name, and one entry for the other files that the kubelet mounts.
    pub volumes: Vec<(String, Disk)>,
    pub processes: u64,
}

impl Candidate {
    /// The pod's usage for a signal. Writable layers may be on a separate image file system.
    fn used(&self, signal: Signal, own_image_fs: bool) -> u64 {
        let layers: Disk = self.containers.iter().map(|c| c.layer).sum();
        let others: Disk = (self.containers.iter().map(|c| c.logs))
            .chain(self.volumes.iter().map(|(_, disk)| *disk))
            .sum();
        let disk = match signal {
            _ if !own_image_fs => layers + others,
            Signal::ImageFs | Signal::ImageFsInodes => layers,
            _ => others,
        };
        match signal {
            Signal::Memory => self.containers.iter().map(|c| c.memory).sum(),
            Signal::Pids => self.processes,
            Signal::NodeFs | Signal::ImageFs => disk.bytes,
            Signal::NodeFsInodes | Signal::ImageFsInodes => disk.inodes,
        }
    }
}

/// Whether the pod can be evicted. Static pods are exempt because nothing would recreate them.
pub fn may_go(pod: &Pod) -> bool {
    !pod::is_critical(pod)
}

/// The pod that goes first: one without figures, then one that uses more than it asked for, of the lowest priority, by
/// how much more.
pub fn first(candidates: Vec<Candidate>, signal: Signal, own_image_fs: bool) -> Option<Candidate> {
    let resource = signal.resource();
    candidates.into_iter().min_by_key(|candidate| {
        let asked = resources::pod_request_milli(&candidate.pod, resource) / 1000;
        let used = i64::try_from(candidate.used(signal, own_image_fs)).unwrap_or(i64::MAX);
        let over = used.saturating_sub(asked);
        let priority = pod::spec(&candidate.pod).priority.unwrap_or(0);
        // PIDs have no requests.
        let within = signal != Signal::Pids && over <= 0;
        let known = signal != Signal::Pids && !candidate.containers.is_empty();
        (known, within, priority, Reverse(over))
    })
}

/// Why the pod had to go.
pub fn message(victim: &Candidate, shortage: &Shortage) -> String {
    let resource = shortage.signal.resource();
    let amount = |of: u64| amount(shortage.signal, of);
    let mut message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {}, available: {}. ",
        amount(shortage.least),
        amount(shortage.available),
    );
    for container in &victim.containers {
        let used = match shortage.signal {
            Signal::Memory => container.memory,
            Signal::NodeFs | Signal::ImageFs => container.layer.bytes + container.logs.bytes,
            _ => continue,
        };
        let asked = asked(&victim.pod, &container.name, resource);
        if i128::from(used) > i128::from(quantity::value(&asked)) {
            message += &format!(
                "Container {} was using {}, request is {}, has larger consumption of {resource}. ",
                container.name,
                amount(used),
                asked.0,
            );
        }
    }
    message
}

fn amount(signal: Signal, of: u64) -> String {
    let of = i64::try_from(of).unwrap_or(i64::MAX);
    match signal {
        Signal::Memory | Signal::NodeFs | Signal::ImageFs => Quantity::from_bytes(of).to_string(),
        _ => Quantity::from_i64(of).to_string(),
    }
}

fn asked(
    pod: &Pod,
    container: &str,
    resource: &str,
) -> k8s_openapi::apimachinery::pkg::api::resource::Quantity {
    let asked = |c: &Container| quantity::get(&c.resources.as_ref()?.requests, resource).cloned();
    let found = pod::find(pod, container).and_then(|member| asked(&member.container));
    found.unwrap_or_else(|| k8s_openapi::apimachinery::pkg::api::resource::Quantity("0".into()))
}

/// The limit of its own that a pod passed, in words: of an emptyDir, of the whole pod, of a container.
pub fn beyond_limit(candidate: &Candidate, own_image_fs: bool) -> Option<String> {
    exceeded_limit(candidate, own_image_fs).map(|(_, message)| message)
}

/// The eviction signals for the limits of an emptyDir, a pod and a container.
pub(crate) const LIMIT_SIGNALS: [&str; 3] = [
    "emptydirfs.limit",
    "ephemeralpodfs.limit",
    "ephemeralcontainerfs.limit",
];

/// The signal and the message of the first storage limit that a pod exceeds.
pub(crate) fn exceeded_limit(candidate: &Candidate, own_image_fs: bool) -> Option<(&'static str, String)> {
    let [of_volume, of_pod, of_container] = LIMIT_SIGNALS;
    let pod = &candidate.pod;
    for volume in pod::spec(pod).volumes.iter().flatten() {
        let Some(limit) = volume
            .empty_dir
            .as_ref()
            .and_then(|source| source.size_limit.as_ref())
        else {
            continue;
        };
        let used = candidate.volumes.iter().find(|(name, _)| *name == volume.name);
        if used.is_some_and(|(_, disk)| is_beyond(disk.bytes, quantity::value(limit))) {
            let message = format!(
                "Usage of EmptyDir volume {:?} exceeds the limit {:?}. ",
                volume.name, limit.0
            );
            return Some((of_volume, message));
        }
    }
    let limits = || lasting_containers(pod).filter_map(|c| Some((c.name.as_str(), storage_limit(c)?)));
    let whole = limits().fold(0, |sum, (_, limit)| quantity::value(limit).saturating_add(sum));
    let bounded = limits().count() > 0;
    if bounded && is_beyond(candidate.used(Signal::NodeFs, false), whole) {
        let whole = Quantity::from_bytes(whole);
        let message =
            format!("Pod ephemeral local storage usage exceeds the total limit of containers {whole}. ");
        return Some((of_pod, message));
    }
    limits().find_map(|(name, limit)| {
        let container = candidate.containers.iter().find(|c| c.name == name)?;
        let layer = if own_image_fs { 0 } else { container.layer.bytes };
        is_beyond(container.logs.bytes + layer, quantity::value(limit)).then(|| {
            let message = format!(
                "Container {name} exceeded its local ephemeral storage limit {:?}. ",
                limit.0
            );
            (of_container, message)
        })
    })
}

/// Whether a pod has a limit that has to be looked after.
pub fn has_limit(pod: &Pod) -> bool {
    let sized = |source: &k8s_openapi::api::core::v1::EmptyDirVolumeSource| source.size_limit.is_some();
    let mut volumes = pod::spec(pod).volumes.iter().flatten();
    volumes.any(|volume| volume.empty_dir.as_ref().is_some_and(sized))
        || lasting_containers(pod).any(|c| storage_limit(c).is_some())
}

/// The regular containers and the sidecars.
fn lasting_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod::workload_containers(pod).filter(|container| !pod::completes_before_others(pod, container))
}

fn storage_limit(container: &Container) -> Option<&k8s_openapi::apimachinery::pkg::api::resource::Quantity> {
    let limits = &container.resources.as_ref()?.limits;
    quantity::get(limits, "ephemeral-storage").filter(|limit| quantity::value(limit) > 0)
}

fn is_beyond(used: u64, limit: i64) -> bool {
    limit > 0 && used > limit.unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const MIB: u64 = 1 << 20;

    fn candidate(name: &str, priority: i32, resources: Value, memory_mib: u64) -> Candidate {
        let pod = json!({
            "metadata": {"name": name},
            "spec": {"priority": priority, "containers": [{"name": "c", "resources": resources}]},
        });
        let container = ContainerUse {
            name: "c".into(),
            memory: memory_mib * MIB,
            ..ContainerUse::default()
        };
        Candidate {
            pod: Arc::new(serde_json::from_value(pod).unwrap()),
            containers: vec![container],
            ..Candidate::default()
        }
    }

    #[test]
    fn evicts_pods_above_their_requests_first() {
        let asks = |memory: &str| json!({"requests": {"memory": memory}});
        let mut all = vec![
            candidate("within", 0, asks("1Gi"), 1000),
            candidate("important", 10, json!({}), 900),
            candidate("little", 0, asks("100Mi"), 110),
            candidate("much", 0, asks("100Mi"), 200),
            candidate("unknown", 20, json!({}), 0),
        ];
        all[4].containers.clear();
        let mut order = Vec::new();
        while let Some(victim) = first(all.clone(), Signal::Memory, false) {
            all.retain(|other| pod::name(&other.pod) != pod::name(&victim.pod));
            order.push(pod::name(&victim.pod).to_owned());
        }
        assert_eq!(order, ["unknown", "much", "little", "important", "within"]);
    }

    #[test]
    fn disks_are_counted_where_they_are() {
        let mut pod = candidate("p", 0, json!({}), 0);
        pod.containers[0].layer = Disk { bytes: 1, inodes: 10 };
        pod.containers[0].logs = Disk { bytes: 2, inodes: 20 };
        pod.volumes = vec![("v".into(), Disk { bytes: 4, inodes: 40 })];
        let used = |signal, own_image_fs| pod.used(signal, own_image_fs);
        assert_eq!(
            (used(Signal::NodeFs, false), used(Signal::ImageFs, false)),
            (7, 7)
        );
        assert_eq!(
            (used(Signal::NodeFs, true), used(Signal::ImageFsInodes, true)),
            (6, 10)
        );
    }

    #[test]
    fn a_victim_is_told_why() {
        let shortage = Shortage {
            signal: Signal::Memory,
            least: 100 * MIB,
            available: 80 * MIB,
            hard: true,
        };
        let victim = candidate("p", 0, json!({"requests": {"memory": "50Mi"}}), 70);
        assert_eq!(
            message(&victim, &shortage),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 80Mi. \
             Container c was using 70Mi, request is 50Mi, has larger consumption of memory. "
        );
    }

    #[test]
    fn evicts_pods_above_their_storage_limit() {
        let mut pod = candidate("p", 0, json!({"limits": {"ephemeral-storage": "1Mi"}}), 0);
        assert!(has_limit(&pod.pod) && !has_limit(&candidate("p", 0, json!({}), 0).pod));
        assert_eq!(beyond_limit(&pod, false), None);
        pod.containers[0].logs.bytes = MIB + 1;
        let whole = "Pod ephemeral local storage usage exceeds the total limit of containers 1Mi. ";
        assert_eq!(beyond_limit(&pod, false).as_deref(), Some(whole));
        let volume = json!({"name": "v", "emptyDir": {"sizeLimit": "1Mi"}});
        Arc::make_mut(&mut pod.pod).spec.as_mut().unwrap().volumes =
            Some(vec![serde_json::from_value(volume).unwrap()]);
        pod.volumes = vec![(
            "v".into(),
            Disk {
                bytes: 2 * MIB,
                inodes: 1,
            },
        )];
        let volume = "Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ";
        assert_eq!(beyond_limit(&pod, false).as_deref(), Some(volume));
    }

    #[test]
    fn never_evicts_critical_pods() {
        let mut pod = candidate("p", 2_000_000_000, json!({}), 0);
        assert!(!may_go(&pod.pod));
        pod = candidate("p", 2_000_000_000 - 1, json!({}), 0);
        assert!(may_go(&pod.pod));
        let annotations = [(pod::CONFIG_SOURCE.to_owned(), "file".to_owned())];
        Arc::make_mut(&mut pod.pod).metadata.annotations = Some(annotations.into());
        assert!(!may_go(&pod.pod));
    }

    #[test]
    fn storage_limit_of_a_sidecar_counts() {
        let limited =
            |name, size| json!({"name": name, "resources": {"limits": {"ephemeral-storage": size}}});
        let mut sidecar = limited("c", "1Mi");
        sidecar["restartPolicy"] = "Always".into();
        let mut full = candidate("p", 0, json!({}), 0);
        let spec = json!({"initContainers": [sidecar], "containers": [limited("main", "1Gi")]});
        full.pod = Arc::new(serde_json::from_value(json!({"spec": spec})).unwrap());
        full.containers[0].logs.bytes = 2 * MIB;
        assert!(
            beyond_limit(&full, false)
                .unwrap()
                .starts_with("Container c exceeded")
        );
    }
}
