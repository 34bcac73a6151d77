//! The objects of an honest worker. Each false write starts from one of them.

use anyhow::bail;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::rights::Right;

/// The name of the worker, of the test's namespace, and of the objects in it.
pub const NAME: &str = "false-worker";
pub const REPORT: &str = "keelson.io/status";
/// For the worker's DNS certificate. Its key was discarded.
const REQUEST: &str = include_str!("request.pem");
pub const FUTURE: &str = "2999-01-01T00:00:00Z";

#[derive(Clone, Default)]
pub struct Worker {
    pub name: String,
    pub uid: String,
    pub address: String,
    pub pod_address: String,
}

pub fn namespace_of(resource: &str) -> &'static str {
    if resource == "leases" {
        "kube-node-lease"
    } else {
        NAME
    }
}

impl Worker {
    /// Fails for an unknown resource, so that a new right cannot go untested.
    pub fn object(&self, right: &Right) -> anyhow::Result<Value> {
        let Self { name, .. } = self;
        let about = json!({"apiVersion": "v1", "kind": "Pod", "namespace": right.namespace, "name": name});
        let mut object = match (
            right.resource.split('/').next().unwrap_or_default(),
            right.api.as_str(),
        ) {
            ("nodes", _) => self.node(),
            ("pods", _) if right.resource == "pods" => self.mirror_pod(),
            ("pods", _) => json!({"status": {
                "phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
                "podIP": self.pod_address, "podIPs": [{"ip": self.pod_address}],
                "hostIP": self.address, "hostIPs": [{"ip": self.address}],
            }}),
            ("persistentvolumeclaims", _) => json!({"status": {"capacity": {"storage": "1"}}}),
            ("endpointslices", _) => self.slice(&right.role.0),
            ("events", "api/v1") => json!({"involvedObject": about, "reason": "Test"}),
            ("events", _) => json!({
                "regarding": about, "reason": "Test", "action": "Test", "type": "Normal",
                "eventTime": "2026-01-01T00:00:00.000000Z", "reportingController": "test", "reportingInstance": "test",
            }),
            ("leases", _) => json!({"spec": {"holderIdentity": name}}),
            ("csinodes", _) => json!({"spec": {"drivers": [{"name": "csi.test", "nodeID": name}]}}),
            ("resourceslices", _) => json!({"spec": {
                "nodeName": name, "driver": "devices.test", "devices": [{"name": "a"}],
                "pool": {"name": name, "generation": 1, "resourceSliceCount": 1},
            }}),
            ("certificatesigningrequests", _) => json!({"spec": {
                "request": ByteString(REQUEST.into()), "signerName": "keelson.io/node-addon", "usages": ["client auth"],
            }}),
            (other, _) => bail!(
                "{} may write {other}, for which this test has no object",
                right.role.0
            ),
        };
        object["apiVersion"] = right.api.split_once('/').map(|(_, version)| version).into();
        object["kind"] = right.kind.as_str().into();
        if object["metadata"]["name"].is_null() {
            object["metadata"]["name"] = name.as_str().into();
        }
        Ok(object)
    }

    pub fn node(&self) -> Value {
        json!({
            "metadata": {"name": self.name},
            "spec": {"unschedulable": true},
            "status": {
                "addresses": [{"type": "InternalIP", "address": self.address}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        })
    }

    fn owners(&self) -> Value {
        json!([{"apiVersion": "v1", "kind": "Node", "name": self.name, "uid": self.uid, "controller": true}])
    }

    fn mirror_pod(&self) -> Value {
        json!({
            "metadata": {"annotations": {"kubernetes.io/config.mirror": "1"}, "ownerReferences": self.owners()},
            "spec": {"nodeName": self.name, "containers": [{"name": "a", "image": "a"}]},
        })
    }

    fn slice(&self, addon: &str) -> Value {
        let (name, service, ports) = match addon {
            "ingress" => (
                format!("{}-ipv4", self.name),
                "keelson-ingress",
                json!([{"name": "http", "port": 80}, {"name": "https", "port": 443}]),
            ),
            _ => (
                format!("kube-dns-{}", self.name),
                "kube-dns",
                json!([{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]),
            ),
        };
        json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}, "ownerReferences": self.owners()},
            "addressType": "IPv4", "ports": ports,
            "endpoints": [{"addresses": [self.address], "nodeName": self.name, "hints": {"forNodes": [{"name": self.name}]}}],
        })
    }
}

/// What an administrator runs on the worker, by collection. The Service and the policy bring its pod into nftables rules.
pub fn workload() -> [(String, Value); 4] {
    let (metadata, selector) = (
        json!({"name": NAME, "labels": {"app": NAME}}),
        json!({"app": NAME}),
    );
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1"}}});
    let pod = json!({
        "nodeName": NAME, "containers": [{"name": "a", "image": "a"}], "tolerations": [{"operator": "Exists"}],
        "volumes": [{"name": "a", "persistentVolumeClaim": {"claimName": NAME}}],
    });
    let service = json!({"selector": selector, "ports": [{"port": 80}], "publishNotReadyAddresses": true});
    let policy =
        json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": {"matchLabels": selector}}]}]});
    [
        ("api/v1", "persistentvolumeclaims", claim),
        ("api/v1", "services", service),
        ("apis/networking.k8s.io/v1", "networkpolicies", policy),
        ("api/v1", "pods", pod),
    ]
    .map(|(api, resource, spec)| {
        (
            format!("/{api}/namespaces/{NAME}/{resource}"),
            json!({"metadata": metadata, "spec": spec}),
        )
    })
}
