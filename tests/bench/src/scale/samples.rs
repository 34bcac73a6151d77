//! Objects and statuses of the size and variety that real clusters hold.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::Ipv4Addr;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

/// The label of simulated nodes.
pub const SIMULATED: &str = "example.com/simulated";
/// As many as a kubelet reports by default.
const NODE_IMAGES: usize = 50;
/// A compressed release of a chart of medium size.
const RELEASE_BYTES: usize = 24 << 10;

/// Numbers that depend only on the seed, and do not compress.
pub fn noise(seed: impl Hash) -> impl Iterator<Item = u64> {
    (0_u64..).map(move |index| {
        let mut hasher = DefaultHasher::new();
        (&seed, index).hash(&mut hasher);
        hasher.finish()
    })
}

fn digest(seed: impl Hash) -> String {
    noise(seed).take(4).map(|part| format!("{part:016x}")).collect()
}

/// An address in 10.128.0.0/9.
fn address(seed: &str) -> Ipv4Addr {
    let host = noise(seed).next().unwrap_or_default() as u32 >> 9;
    Ipv4Addr::from_bits(0x0a80_0000 | host)
}

/// It has no address, so that no program connects to it.
pub fn node(name: &str) -> Value {
    let now = Time(Timestamp::now());
    let conditions = [
        ("Ready", "True", "KubeletReady"),
        ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID"),
    ]
    .map(|(kind, status, reason)| {
        json!({"type": kind, "status": status, "reason": reason, "lastHeartbeatTime": now, "lastTransitionTime": now})
    });
    let image = |number| {
        let name = format!("registry.example/team/app-{number}");
        json!({"names": [format!("{name}@sha256:{}", digest(number)), format!("{name}:v1")], "sizeBytes": 50_000_000})
    };
    let labels = json!({"kubernetes.io/os": "linux", "kubernetes.io/hostname": name, SIMULATED: "true"});
    json!({"metadata": {"name": name, "labels": labels}, "status": {
        "capacity": {"cpu": "32", "memory": "128Gi", "pods": "110"},
        "conditions": conditions,
        "images": Vec::from_iter((0..NODE_IMAGES).map(image)),
    }})
}

/// A patch of one of a Node's conditions.
pub fn node_report(number: usize) -> Value {
    json!({"status": {"conditions": [{"type": "Ready", "message": format!("report {number}")}]}})
}

/// The patch with which a kubelet reports a running pod.
pub fn running(pod: &str, node: &str) -> Value {
    let now = Time(Timestamp::now());
    let conditions = [
        "PodReadyToStartContainers",
        "PodScheduled",
        "Initialized",
        "ContainersReady",
        "Ready",
    ]
    .map(|name| json!({"type": name, "status": "True", "lastTransitionTime": now, "observedGeneration": 1}));
    let requests = json!({"cpu": "100m", "memory": "64Mi"});
    let containers = ["server", "sidecar"].map(|name| {
        json!({
            "name": name, "ready": true, "started": true, "state": {"running": {"startedAt": now}},
            "image": format!("registry.example/team/{name}:v1.2.3"),
            "imageID": format!("registry.example/team/{name}@sha256:{}", digest(name)),
            "containerID": format!("containerd://{}", digest((pod, name))),
            "allocatedResources": requests,
            "resources": {"requests": requests, "limits": {"cpu": "1", "memory": "256Mi"}},
            "volumeMounts": [
                {"name": "config", "mountPath": "/etc/config", "readOnly": true, "recursiveReadOnly": "Disabled"},
                {"name": "cache", "mountPath": "/var/cache/app"},
            ],
        })
    });
    let (own, host) = (address(pod), address(node));
    json!({"status": {
        "phase": "Running", "startTime": now, "conditions": conditions, "containerStatuses": containers,
        "podIP": own, "podIPs": [{"ip": own}], "hostIP": host, "hostIPs": [{"ip": host}],
    }})
}

/// A Deployment with the name and labels of its pod.
pub fn deployment(pod: &Value, replicas: usize) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": pod["metadata"]["name"]}, "spec": {
        "replicas": replicas, "revisionHistoryLimit": 1, "selector": {"matchLabels": pod["metadata"]["labels"]},
        "template": {"metadata": pod["metadata"], "spec": pod["spec"]},
    }})
}

/// Each revision has another image.
pub fn revised_deployment(mut pod: Value, replicas: usize, revision: usize) -> Value {
    pod["spec"]["containers"][0]["image"] = format!("registry.example/team/server:v{revision}").into();
    deployment(&pod, replicas)
}

pub fn service(pod: &Value) -> Value {
    json!({"metadata": {"name": pod["metadata"]["name"]}, "spec": {
        "selector": pod["metadata"]["labels"], "ports": [{"port": 80, "targetPort": "http"}],
    }})
}

/// Helm encodes a release in base64 itself, before the API does.
pub fn helm_release(name: &str) -> Value {
    let release = noise(name).flat_map(u64::to_le_bytes).take(RELEASE_BYTES);
    json!({
        "metadata": {"name": format!("sh.helm.release.v1.{name}.v1"), "labels": {"owner": "helm", "name": name}},
        "type": "helm.sh/release.v1",
        "stringData": {"release": ByteString(release.collect())},
    })
}

pub fn http_route(name: &str, weight: usize) -> Value {
    let rules = ["/", "/api", "/static"].map(|path| {
        json!({
            "matches": [{"path": {"type": "PathPrefix", "value": path}}],
            "backendRefs": [{"name": name, "port": 80, "weight": weight}],
        })
    });
    json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name}, "spec": {
        "parentRefs": [{"name": "edge"}], "hostnames": [format!("{name}.example.com")], "rules": rules,
    }})
}

/// Its plural is the name with an `s`.
pub fn crd(name: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    json!({"metadata": {"name": format!("{name}s.example.com")}, "spec": {
        "group": "example.com", "scope": "Namespaced",
        "names": {"plural": format!("{name}s"), "kind": name.to_uppercase()},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }})
}
