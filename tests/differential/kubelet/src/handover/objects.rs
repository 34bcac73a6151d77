//! The pods, volumes and claims of the lives. Pure.

use serde_json::{Value, json};

use super::history::{THINGS, Thing};
use super::node::{DRIVER, RESOURCE};
use crate::host::FILES;
use crate::mocks::csi;

/// The size limit of the emptyDir `scratch`.
pub const SCRATCH_BYTES: usize = 1 << 20;

/// An extended resource of which the node has one, so that a critical successor must preempt its predecessor.
fn slot(life: Thing) -> String {
    format!("slot.test/{}", life.label())
}

/// A patch of the node's status.
pub fn slots() -> Value {
    let capacity: Value = THINGS.into_iter().map(|life| (slot(life), "1")).collect();
    json!({"status": {"capacity": capacity}})
}

/// Most successors have a new name, so that the kubelet cannot tell them by that.
pub fn name(life: Thing, round: u16) -> String {
    match life {
        Thing::Name | Thing::Static => life.label(),
        _ => format!("{}-{round}", life.label()),
    }
}

pub fn pod(life: Thing, round: u16, is_critical: bool) -> Value {
    let mut container = json!({"name": "app", "image": "keelson.local/web:1"});
    let mut spec = json!({"nodeName": "node", "terminationGracePeriodSeconds": 2});
    let mut volumes = vec![json!({"name": "scratch", "emptyDir": {"sizeLimit": SCRATCH_BYTES.to_string()}})];
    let mut mounts = vec![json!({"name": "scratch", "mountPath": "/scratch"})];
    let data = json!({"name": "data", "persistentVolumeClaim": {"claimName": life.label()}});
    match life {
        Thing::Local | Thing::Csi => {
            volumes.push(data);
            mounts.push(json!({"name": "data", "mountPath": "/data"}));
        }
        Thing::Block => {
            volumes.push(data);
            container["volumeDevices"] = json!([{"name": "data", "devicePath": "/dev/data"}]);
        }
        Thing::Port => container["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]),
        Thing::Static => container["ports"] = json!([{"containerPort": 80, "hostPort": 8081}]),
        Thing::Network => {
            spec["hostNetwork"] = json!(true);
            container["ports"] = json!([{"containerPort": 8082}]);
        }
        Thing::Plugin => container["resources"] = json!({"limits": {RESOURCE: "1"}}),
        Thing::Cpu => container["resources"] = json!({"limits": {"cpu": "1", "memory": "32Mi"}}),
        Thing::Claim => {
            spec["resourceClaims"] = json!([{"name": "c", "resourceClaimName": name(life, round)}]);
            container["resources"] = json!({"claims": [{"name": "c"}]});
        }
        Thing::Name => {}
    }
    if !life.is_static() {
        container["resources"]["limits"][slot(life)] = json!("1");
        container["volumeMounts"] = json!(mounts);
        spec["volumes"] = json!(volumes);
        spec["restartPolicy"] = json!("OnFailure");
    }
    if is_critical {
        spec["priorityClassName"] = json!("system-node-critical");
    }
    spec["containers"] = json!([container]);
    let metadata = json!({"name": name(life, round), "labels": {"turn": turn(life, round)}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// The value of the label `turn`, by which a pod is found in the runtime.
pub fn turn(life: Thing, round: u16) -> String {
    format!("{}-{round}", life.label())
}

/// A claim that is allocated to the DRA driver's only device.
pub fn resource_claim(name: &str, pod_uid: &str) -> Value {
    let result = json!({"request": "r", "driver": DRIVER, "pool": "pool", "device": "a"});
    json!({
        "kind": "ResourceClaim", "metadata": {"name": name},
        "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "any"}}]}},
        "status": {
            "allocation": {"devices": {"results": [result]}},
            "reservedFor": [{"resource": "pods", "name": name, "uid": pod_uid}],
        },
    })
}

/// The claim and the volume of a life that has one. The volume still needs the claim's uid.
pub fn storage(life: Thing) -> Option<[Value; 2]> {
    let (name, size) = (life.label(), json!({"storage": "1Gi"}));
    let mode = if life == Thing::Block {
        "Block"
    } else {
        "Filesystem"
    };
    let claim = json!({
        "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "volumeMode": mode, "volumeName": name, "resources": {"requests": size},
        },
        "status": {"phase": "Bound", "capacity": size},
    });
    let anywhere = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"], "volumeMode": mode, "capacity": size,
        "claimRef": {"namespace": "default", "name": name},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
    });
    // The mock drivers know only handles that name a life.
    let handle = format!("life-0-{name}");
    match life {
        Thing::Local => spec["local"] = json!({"path": FILES}),
        Thing::Csi | Thing::Block => spec["csi"] = json!({"driver": csi::DRIVERS[0], "volumeHandle": handle}),
        _ => return None,
    }
    let volume = json!({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec});
    Some([claim, volume])
}
