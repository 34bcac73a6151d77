//! Ranks pods for eviction and words the eviction messages, as upstream does. Pure.

use super::pressure::Shortage;
use crate::quantity;
use crate::rules::pod;
use crate::rules::runtime::resources;
use crate::settings::thresholds::Signal;
use k8s_openapi::api::core::v1::{Container, Pod};
use keelson_machinery::quantity::Quantity;
use keelson_rules::resources::PodResources;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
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

/// Which of a pod's files lie on a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parts {
    pub images: bool,
    pub layers: bool,
    pub logs: bool,
    pub volumes: bool,
}

impl Parts {
    pub(crate) const ALL: Self = Self {
        images: true,
        layers: true,
        logs: true,
        volumes: true,
    };
}

impl Disk {
    /// The bytes or the inodes, whichever the signal counts.
    pub(crate) fn of(self, signal: Signal) -> u64 {
        match signal {
            Signal::NodeFsInodes | Signal::ImageFsInodes => self.inodes,
            _ => self.bytes,
        }
    }
}

impl Candidate {
    /// The pod's usage for a signal.
    pub(crate) fn used(&self, signal: Signal, parts: Parts) -> u64 {
        let layers = self.containers.iter().filter(|_| parts.layers).map(|c| c.layer);
        let logs = self.containers.iter().filter(|_| parts.logs).map(|c| c.logs);
        let volumes = self
            .volumes
            .iter()
            .filter(|_| parts.volumes)
            .map(|(_, disk)| *disk);
        match signal {
            Signal::Memory => self.containers.iter().map(|c| c.memory).sum(),
            Signal::Pids => self.processes,
            _ => layers.chain(logs).chain(volumes).sum::<Disk>().of(signal),
        }
    }
}

/// Whether the pod can be evicted. Static pods are exempt because nothing would recreate them.
pub fn may_go(pod: &Pod) -> bool {
    !pod::is_critical(pod)
}

/// The sort key of a pod that uses `used`. Pods without figures come first, and then those above their request.
/// The lowest priority and the largest excess decide among them.
pub(crate) fn key(candidate: &Candidate, signal: Signal, used: u64) -> (bool, bool, i32, Reverse<i64>) {
    let (totals, resource) = (resources::totals(&candidate.pod), signal.resource());
    let request = |totals: &PodResources| totals.requests().get(resource).map_or(0, Quantity::value);
    // As upstream, the overhead alone is no request.
    let asked = match request(&totals.clone().without_overhead()) {
        0 => 0,
        _ => request(&totals),
    };
    let over = i64::try_from(used).unwrap_or(i64::MAX).saturating_sub(asked);
    let priority = pod::spec(&candidate.pod).priority.unwrap_or(0);
    // PIDs have no requests.
    let within = signal != Signal::Pids && over <= 0;
    let known = signal != Signal::Pids && !candidate.containers.is_empty();
    (known, within, priority, Reverse(over))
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
    let of_pod = offending_pod(victim, shortage.signal).map(|offender| ("Pod", offender));
    let of_containers = offenders(victim, shortage.signal).map(|offender| ("Container", offender));
    for (kind, (name, used, asked)) in of_pod.into_iter().chain(of_containers) {
        message += &format!(
            "{kind} {name} was using {used}, request is {asked}, has larger consumption of {resource}. "
        );
    }
    message
}

/// The annotations of the event, which give programs the facts of [`message`].
pub(crate) fn annotations(victim: &Candidate, signal: Signal) -> BTreeMap<String, String> {
    let (names, usages): (Vec<_>, Vec<_>) = offenders(victim, signal)
        .map(|(name, used, _)| (name, used))
        .unzip();
    let mut annotations = BTreeMap::from([
        ("starved_resource".to_owned(), signal.resource().to_owned()),
        ("offending_containers".to_owned(), names.join(",")),
        ("offending_containers_usage".to_owned(), usages.join(",")),
    ]);
    if let Some((name, used, _)) = offending_pod(victim, signal) {
        annotations.insert("offending_pod".to_owned(), name.to_owned());
        annotations.insert("offending_pod_usage".to_owned(), used);
    }
    annotations
}

/// The pod's name, usage and request, if its containers use more memory than it requests at the pod level.
fn offending_pod(victim: &Candidate, signal: Signal) -> Option<(&str, String, String)> {
    let resources = pod::spec(&victim.pod)
        .resources
        .as_ref()
        .filter(|_| signal == Signal::Memory)?;
    let asked = quantity::get(&resources.requests, signal.resource())?;
    let used = victim.used(signal, Parts::ALL);
    let exceeds = i128::from(used) > i128::from(quantity::value(asked));
    exceeds.then(|| (pod::name(&victim.pod), amount(signal, used), asked.0.clone()))
}

/// The name, usage and request of each container that uses more than it requests.
fn offenders(victim: &Candidate, signal: Signal) -> impl Iterator<Item = (&str, String, String)> {
    victim.containers.iter().filter_map(move |container| {
        let used = match signal {
            Signal::Memory => container.memory,
            Signal::NodeFs | Signal::ImageFs => container.layer.bytes + container.logs.bytes,
            _ => return None,
        };
        let asked = asked(&victim.pod, &container.name, signal.resource())?;
        let exceeds = i128::from(used) > i128::from(quantity::value(&asked));
        exceeds.then(|| (container.name.as_str(), amount(signal, used), asked.0))
    })
}

fn amount(signal: Signal, of: u64) -> String {
    let of = i64::try_from(of).unwrap_or(i64::MAX);
    match signal {
        Signal::Memory | Signal::NodeFs | Signal::ImageFs => Quantity::from_bytes(of).to_string(),
        _ => Quantity::from_i64(of).to_string(),
    }
}

/// A container's request; none for an ephemeral container, which cannot have one.
fn asked(
    pod: &Pod,
    container: &str,
    resource: &str,
) -> Option<k8s_openapi::apimachinery::pkg::api::resource::Quantity> {
    let spec = pod::workload_containers(pod).find(|spec| spec.name == container)?;
    let found = spec
        .resources
        .as_ref()
        .and_then(|all| quantity::get(&all.requests, resource).cloned());
    Some(found.unwrap_or_else(|| k8s_openapi::apimachinery::pkg::api::resource::Quantity("0".into())))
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
    let volumes: HashMap<_, _> = candidate
        .volumes
        .iter()
        .map(|(name, disk)| (name, disk))
        .collect();
    for volume in pod::spec(pod).volumes.iter().flatten() {
        let Some(limit) = volume
            .empty_dir
            .as_ref()
            .and_then(|source| source.size_limit.as_ref())
        else {
            continue;
        };
        let used = volumes.get(&volume.name);
        if used.is_some_and(|disk| is_beyond(disk.bytes, quantity::value(limit))) {
            let message = format!(
                "Usage of EmptyDir volume {:?} exceeds the limit {:?}. ",
                volume.name, limit.0
            );
            return Some((of_volume, message));
        }
    }
    if let Some(whole) = pod_storage_limit(pod)
        && is_beyond(candidate.used(Signal::NodeFs, Parts::ALL), whole.value())
    {
        let message =
            format!("Pod ephemeral local storage usage exceeds the total limit of containers {whole}. ");
        return Some((of_pod, message));
    }
    lasting_containers(pod).find_map(|spec| {
        let (name, limit) = (spec.name.as_str(), storage_limit(spec)?);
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
    volumes.any(|volume| volume.empty_dir.as_ref().is_some_and(sized)) || pod_storage_limit(pod).is_some()
}

fn pod_storage_limit(pod: &Pod) -> Option<Quantity> {
    let limit = resources::totals(pod).limits().remove("ephemeral-storage");
    limit.filter(|limit| limit.sign() > 0)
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
        let mut all = [
            candidate("within", 0, asks("1Gi"), 1000),
            candidate("important", 10, json!({}), 900),
            candidate("little", 0, asks("100Mi"), 110),
            candidate("much", 0, asks("100Mi"), 200),
            candidate("unknown", 20, json!({}), 0),
        ];
        all[4].containers.clear();
        all.sort_by_key(|one| key(one, Signal::Memory, one.used(Signal::Memory, Parts::ALL)));
        let order = Vec::from_iter(all.iter().map(|one| pod::name(&one.pod)));
        assert_eq!(order, ["unknown", "much", "little", "important", "within"]);
    }

    #[test]
    fn disks_are_counted_where_they_are() {
        let mut pod = candidate("p", 0, json!({}), 0);
        pod.containers[0].layer = Disk { bytes: 1, inodes: 10 };
        pod.containers[0].logs = Disk { bytes: 2, inodes: 20 };
        pod.volumes = vec![("v".into(), Disk { bytes: 4, inodes: 40 })];
        let without_layers = Parts {
            layers: false,
            ..Parts::ALL
        };
        let only_layers = Parts {
            layers: true,
            ..Parts::default()
        };
        assert_eq!(pod.used(Signal::ImageFs, Parts::ALL), 7);
        assert_eq!(pod.used(Signal::NodeFs, without_layers), 6);
        assert_eq!(pod.used(Signal::ImageFsInodes, only_layers), 10);
    }

    #[test]
    fn overhead_counts_only_beside_a_request() {
        let is_within = |resources| {
            let mut one = candidate("p", 0, resources, 0);
            let overhead = serde_json::from_value(json!({"memory": "100Mi"})).unwrap();
            Arc::make_mut(&mut one.pod).spec.as_mut().unwrap().overhead = overhead;
            key(&one, Signal::Memory, 50 * MIB).1
        };
        assert!(is_within(json!({"requests": {"memory": "1Mi"}})));
        assert!(!is_within(json!({})));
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
        assert_eq!(
            json!(annotations(&victim, shortage.signal)),
            json!({"starved_resource": "memory", "offending_containers": "c", "offending_containers_usage": "70Mi"})
        );
    }

    #[test]
    fn ephemeral_container_is_no_offender() {
        let mut victim = candidate("p", 0, json!({}), 5);
        let spec = json!({"containers": [{"name": "app"}], "ephemeralContainers": [{"name": "c"}]});
        victim.pod = Arc::new(serde_json::from_value(json!({"spec": spec})).unwrap());
        assert_eq!(annotations(&victim, Signal::Memory)["offending_containers"], "");
    }

    #[test]
    fn pod_above_its_pod_level_request_is_an_offender() {
        let using = |memory_mib| {
            let mut victim = candidate("p", 0, json!({}), memory_mib);
            let resources = serde_json::from_value(json!({"requests": {"memory": "30Mi"}})).unwrap();
            Arc::make_mut(&mut victim.pod).spec.as_mut().unwrap().resources = resources;
            victim
        };
        let shortage = Shortage {
            signal: Signal::Memory,
            least: 2,
            available: 1,
            hard: true,
        };
        assert!(message(&using(31), &shortage).contains(". Pod p was using 31Mi, request is 30Mi, "));
        let found = annotations(&using(31), Signal::Memory);
        assert_eq!(
            [&found["offending_pod"], &found["offending_pod_usage"]],
            ["p", "31Mi"]
        );
        assert!(!annotations(&using(30), Signal::Memory).contains_key("offending_pod"));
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
    fn pod_storage_limit_includes_init_containers_and_overhead() {
        let limited = |size| json!({"name": size, "resources": {"limits": {"ephemeral-storage": size}}});
        let mut sidecar = limited("5Mi");
        sidecar["restartPolicy"] = "Always".into();
        let (init, main) = (limited("100Mi"), limited("10Mi"));
        let overhead = json!({"ephemeral-storage": "2Mi"});
        for (spec, limit_mib) in [
            (json!({"initContainers": [init], "containers": [main]}), 100),
            (
                json!({"initContainers": [sidecar, init], "containers": [main]}),
                105,
            ),
            (
                json!({"initContainers": [init, sidecar], "containers": [main]}),
                100,
            ),
            (json!({"initContainers": [sidecar], "containers": [main]}), 15),
            (
                json!({"initContainers": [init], "containers": [{"name": "c"}]}),
                100,
            ),
            (json!({"overhead": overhead, "containers": [main]}), 12),
        ] {
            let using = |bytes| Candidate {
                pod: Arc::new(serde_json::from_value(json!({"spec": spec})).unwrap()),
                volumes: vec![("v".into(), Disk { bytes, inodes: 1 })],
                ..Candidate::default()
            };
            assert!(has_limit(&using(0).pod), "{spec}");
            assert_eq!(beyond_limit(&using(limit_mib * MIB), false), None, "{spec}");
            let message = beyond_limit(&using(limit_mib * MIB + 1), false).unwrap();
            assert!(message.ends_with(&format!(" {limit_mib}Mi. ")), "{message}");
        }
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
