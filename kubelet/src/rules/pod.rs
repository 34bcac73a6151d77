//! Views of a Pod that the rest of the kubelet asks for: names, containers of each kind, policies.
//!
//! Pure accessors over the typed object; they decide nothing and allocate only where the API type forces it.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerStatus, EphemeralContainer, ObjectReference, Pod, PodSpec, Volume,
};
use keelson_machinery::time::format_duration;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

/// Annotation that says where a pod came from: `api`, `file`.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// Annotation with the hash of a static pod, on it and on its mirror.
pub const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// Annotation that marks the API object which mirrors a static pod.
pub const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";

/// Annotation with the time since which the kubelet knows a pod.
const CONFIG_SEEN: &str = "kubernetes.io/config.seen";

/// The list of the spec a container stands in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// `spec.initContainers`.
    Init,
    /// `spec.containers`.
    Regular,
    /// `spec.ephemeralContainers`.
    Ephemeral,
}

impl Kind {
    /// The field name that events and paths use.
    pub fn field(self) -> &'static str {
        match self {
            Kind::Init => "initContainers",
            Kind::Regular => "containers",
            Kind::Ephemeral => "ephemeralContainers",
        }
    }
}

/// One container of a pod with the list it stands in.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    pub kind: Kind,
    pub container: Cow<'a, Container>,
}

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// `name_namespace(uid)`, the form log lines, back-off messages and events use.
pub fn full_name(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

/// The spec; a pod from the API server always has one.
pub fn spec(pod: &Pod) -> &PodSpec {
    static EMPTY: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&EMPTY)
}

pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).init_containers.as_deref().unwrap_or_default()
}

pub fn containers(pod: &Pod) -> &[Container] {
    &spec(pod).containers
}

pub fn ephemeral_containers(pod: &Pod) -> &[EphemeralContainer] {
    spec(pod).ephemeral_containers.as_deref().unwrap_or_default()
}

/// The init and regular containers, in starting order.
pub fn workload_containers(pod: &Pod) -> impl DoubleEndedIterator<Item = &Container> {
    init_containers(pod).iter().chain(containers(pod))
}

/// The pod's volume of that name.
pub fn volume<'a>(pod: &'a Pod, name: &str) -> Option<&'a Volume> {
    spec(pod)
        .volumes
        .iter()
        .flatten()
        .find(|volume| volume.name == name)
}

/// The pod's volumes by name, for many look-ups.
pub(crate) fn volumes_by_name(pod: &Pod) -> HashMap<&str, &Volume> {
    let volumes = spec(pod).volumes.iter().flatten();
    volumes.map(|volume| (volume.name.as_str(), volume)).collect()
}

/// Every container: init, regular, ephemeral.
pub fn members(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    let borrowed = |kind| {
        move |c| Member {
            kind,
            container: Cow::Borrowed(c),
        }
    };
    init_containers(pod)
        .iter()
        .map(borrowed(Kind::Init))
        .chain(containers(pod).iter().map(borrowed(Kind::Regular)))
        .chain(ephemeral_containers(pod).iter().map(|e| Member {
            kind: Kind::Ephemeral,
            container: Cow::Owned(from_ephemeral(e)),
        }))
}

/// The container of that name, whichever list holds it.
pub fn find<'a>(pod: &'a Pod, name: &str) -> Option<Member<'a>> {
    let listed = |kind, list: &'a [Container]| {
        let container = list.iter().find(|container| container.name == name)?;
        Some(Member {
            kind,
            container: Cow::Borrowed(container),
        })
    };
    // An ephemeral container has to be copied, so only the one that is asked for is.
    let ephemeral = || {
        let container = ephemeral_containers(pod)
            .iter()
            .find(|container| container.name == name)?;
        Some(Member {
            kind: Kind::Ephemeral,
            container: Cow::Owned(from_ephemeral(container)),
        })
    };
    listed(Kind::Init, init_containers(pod))
        .or_else(|| listed(Kind::Regular, containers(pod)))
        .or_else(ephemeral)
}

/// An init container that keeps running beside the others (KEP-753).
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Whether this is an init container that ends before the next one starts, which can then reuse its resources.
pub(crate) fn completes_before_others(pod: &Pod, container: &Container) -> bool {
    !is_sidecar(container)
        && init_containers(pod)
            .iter()
            .any(|init| init.name == container.name)
}

/// Whether a container has claims or extended resources.
pub(crate) fn may_have_devices(container: &Container) -> bool {
    container.resources.as_ref().is_some_and(|own| {
        own.claims.is_some() || own.limits.iter().flatten().any(|(name, _)| name.contains('/'))
    })
}

/// Whether the scheduler has met the pod's requests of an extended resource with a ResourceClaim.
pub(crate) fn is_backed_by_claim(pod: &Pod, resource: &str) -> bool {
    let claim = pod
        .status
        .iter()
        .flat_map(|status| &status.extended_resource_claim_status);
    claim
        .flat_map(|claim| &claim.request_mappings)
        .any(|mapping| mapping.resource_name == resource)
}

/// The restart policy of the pod, `Always` when unset.
pub fn restart_policy(pod: &Pod) -> &str {
    spec(pod).restart_policy.as_deref().unwrap_or("Always")
}

pub fn host_network(pod: &Pod) -> bool {
    spec(pod).host_network.unwrap_or(false)
}

/// When the API server asked for the pod to go, if it did.
pub fn deletion_time(pod: &Pod) -> Option<Timestamp> {
    pod.metadata.deletion_timestamp.as_ref().map(|t| t.0)
}

/// The grace period in force: the deletion's own, otherwise the spec's.
pub fn grace_period_s(pod: &Pod) -> i64 {
    pod.metadata
        .deletion_grace_period_seconds
        .filter(|_| pod.metadata.deletion_timestamp.is_some())
        .or(spec(pod).termination_grace_period_seconds)
        .unwrap_or(30)
        .max(0)
}

/// The phase the API server has.
pub fn phase(pod: &Pod) -> &str {
    pod.status
        .as_ref()
        .and_then(|s| s.phase.as_deref())
        .unwrap_or("Pending")
}

/// The RuntimeClass the pod asks for.
pub fn runtime_class(pod: &Pod) -> Option<&str> {
    spec(pod)
        .runtime_class_name
        .as_deref()
        .filter(|name| !name.is_empty())
}

/// Whether the phase never changes again.
pub fn is_terminal_phase(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

/// The status the API server has for one container.
pub fn api_container_status<'a>(pod: &'a Pod, kind: Kind, name: &str) -> Option<&'a ContainerStatus> {
    let list = api_container_statuses(pod, kind);
    // Kubelets sort all but the init containers by name.
    let sorted = list.binary_search_by(|status| status.name.as_str().cmp(name));
    sorted
        .ok()
        .map(|at| &list[at])
        .or_else(|| list.iter().find(|status| status.name == name))
}

/// The statuses the API server has for one list of containers.
pub(crate) fn api_container_statuses(pod: &Pod, kind: Kind) -> &[ContainerStatus] {
    let Some(status) = &pod.status else { return &[] };
    let list = match kind {
        Kind::Init => &status.init_container_statuses,
        Kind::Regular => &status.container_statuses,
        Kind::Ephemeral => &status.ephemeral_container_statuses,
    };
    list.as_deref().unwrap_or_default()
}

/// A static pod (from a file), which the API server only mirrors.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, CONFIG_SOURCE).is_some_and(|source| source != "api")
}

/// Adds the annotations that runtimes and the downward API see on a pod from the API server.
///
/// The creation time stands in for the first sight, so that the value survives a restart of the kubelet.
pub(crate) fn annotate_source(pod: &mut Pod) {
    if is_mirror(pod) {
        return;
    }
    let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(CONFIG_SOURCE.into(), "api".into());
    annotations.insert(CONFIG_SEEN.into(), format!("{:.9}", created.unwrap_or_default()));
}

/// The volumes that a container refers to. Others are not set up.
pub(crate) fn used_volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let workload = workload_containers(pod).map(|c| (&c.env, &c.volume_mounts, &c.volume_devices));
    let ephemeral = ephemeral_containers(pod)
        .iter()
        .map(|c| (&c.env, &c.volume_mounts, &c.volume_devices));
    let mut used = HashSet::new();
    for (env, mounts, devices) in workload.chain(ephemeral) {
        let files = env
            .iter()
            .flatten()
            .filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());
        used.extend(files.map(|file| &file.volume_name));
        used.extend(mounts.iter().flatten().map(|mount| &mount.name));
        used.extend(devices.iter().flatten().map(|device| &device.name));
    }
    let volumes = spec(pod).volumes.iter().flatten();
    volumes.filter(move |volume| used.contains(&volume.name))
}

/// Whether the pod is exempt from eviction and may preempt others: it is static or has a system priority.
pub fn is_critical(pod: &Pod) -> bool {
    const SYSTEM_CRITICAL: i32 = 2_000_000_000;
    is_static(pod) || is_mirror(pod) || spec(pod).priority >= Some(SYSTEM_CRITICAL)
}

/// The API object that mirrors a static pod.
pub fn is_mirror(pod: &Pod) -> bool {
    annotation(pod, CONFIG_MIRROR).is_some()
}

pub fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// What events about the pod, or one of its containers, refer to.
pub fn reference(pod: &Pod, container: Option<(Kind, &str)>) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Pod".into()),
        name: pod.metadata.name.clone(),
        namespace: pod.metadata.namespace.clone(),
        uid: pod.metadata.uid.clone(),
        resource_version: pod.metadata.resource_version.clone(),
        field_path: container.map(|(kind, name)| format!("spec.{}{{{name}}}", kind.field())),
    }
}

/// An ephemeral container in the shape of the others.
fn from_ephemeral(e: &EphemeralContainer) -> Container {
    Container {
        args: e.args.clone(),
        command: e.command.clone(),
        env: e.env.clone(),
        env_from: e.env_from.clone(),
        image: e.image.clone(),
        image_pull_policy: e.image_pull_policy.clone(),
        lifecycle: e.lifecycle.clone(),
        name: e.name.clone(),
        resources: e.resources.clone(),
        security_context: e.security_context.clone(),
        stdin: e.stdin,
        stdin_once: e.stdin_once,
        termination_message_path: e.termination_message_path.clone(),
        termination_message_policy: e.termination_message_policy.clone(),
        tty: e.tty,
        volume_devices: e.volume_devices.clone(),
        volume_mounts: e.volume_mounts.clone(),
        working_dir: e.working_dir.clone(),
        ..Container::default()
    }
}

/// Seconds in Go's duration format, such as `2m40s`.
pub fn go_duration_s(seconds: i64) -> String {
    format_duration(seconds.saturating_mul(1_000_000_000))
}

/// Milliseconds in Go's duration format, such as `1.25s`.
pub fn go_duration_ms(ms: u128) -> String {
    format_duration(i64::try_from(ms * 1_000_000).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_print_as_go_prints_them() {
        for (s, text) in [
            (0, "0s"),
            (10, "10s"),
            (80, "1m20s"),
            (300, "5m0s"),
            (3605, "1h0m5s"),
        ] {
            assert_eq!(go_duration_s(s), text);
        }
        for (ms, text) in [
            (0, "0s"),
            (350, "350ms"),
            (1000, "1s"),
            (1250, "1.25s"),
            (62_500, "1m2.5s"),
            (60_000, "1m0s"),
        ] {
            assert_eq!(go_duration_ms(ms), text);
        }
    }

    #[test]
    fn grace_comes_from_the_deletion_first() {
        let mut pod = Pod {
            spec: Some(PodSpec::default()),
            ..Pod::default()
        };
        assert_eq!(grace_period_s(&pod), 30);
        pod.spec.as_mut().unwrap().termination_grace_period_seconds = Some(5);
        assert_eq!(grace_period_s(&pod), 5);
        pod.metadata.deletion_grace_period_seconds = Some(1);
        assert_eq!(grace_period_s(&pod), 5);
        pod.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(
            Timestamp::UNIX_EPOCH,
        ));
        assert_eq!(grace_period_s(&pod), 1);
    }

    #[test]
    fn a_pod_from_the_api_cannot_claim_to_be_static() {
        let metadata = serde_json::json!({"creationTimestamp": "2026-01-01T00:00:00Z",
            "annotations": {CONFIG_SOURCE: "file"}});
        let mut pod = serde_json::from_value(serde_json::json!({"metadata": metadata})).unwrap();
        annotate_source(&mut pod);
        assert!(!is_static(&pod));
        assert_eq!(
            annotation(&pod, CONFIG_SEEN),
            Some("2026-01-01T00:00:00.000000000Z")
        );
    }

    #[test]
    fn volumes_without_a_user_are_left_out() {
        let file = serde_json::json!({"fileKeyRef": {"volumeName": "file", "path": "p", "key": "k"}});
        let volumes = ["mount", "unused", "device", "file"].map(|name| serde_json::json!({"name": name}));
        let pod = serde_json::from_value(serde_json::json!({"spec": {
            "volumes": volumes,
            "initContainers": [{"name": "i", "volumeDevices": [{"name": "device", "devicePath": "/d"}]}],
            "containers": [{"name": "c", "env": [{"name": "A", "valueFrom": file}]}],
            "ephemeralContainers": [{"name": "e", "volumeMounts": [{"name": "mount", "mountPath": "/m"}]}],
        }}))
        .unwrap();
        let used: Vec<_> = used_volumes(&pod).map(|volume| volume.name.as_str()).collect();
        assert_eq!(used, ["mount", "device", "file"]);
    }
}
