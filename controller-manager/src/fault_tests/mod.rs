//! Whole controllers against a mock API server that refuses requests, answers oddly or shows changes late.

mod autoscaler;
mod budgets;
mod collection;
mod large_objects;
mod mock;
mod network;
mod quota;
mod volumes;
mod workloads;

use serde_json::{Value, json};

/// An object in the namespace `n` whose UID is its name. `fields` may add to its metadata.
fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (api_version.into(), kind.into());
    for (field, value) in [("name", name), ("uid", name), ("namespace", "n")] {
        if fields["metadata"].get(field).is_none() {
            fields["metadata"][field] = value.into();
        }
    }
    fields
}

fn cluster_object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["metadata"]["namespace"] = Value::Null;
    object(api_version, kind, name, fields)
}

/// A ready pod on the node `a`, with the label `app=web`.
fn pod(name: &str, ip: &str) -> Value {
    let status = json!({"phase": "Running", "podIPs": [{"ip": ip}],
        "conditions": [{"type": "Ready", "status": "True"}]});
    let fields = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"nodeName": "a"}, "status": status});
    object("v1", "Pod", name, fields)
}

fn controlled_by(mut dependent: Value, owner: &Value) -> Value {
    dependent["metadata"]["ownerReferences"] = json!([{
        "apiVersion": owner["apiVersion"], "kind": owner["kind"], "controller": true,
        "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
    }]);
    dependent
}

fn terminating(mut object: Value, finalizers: &[&str]) -> Value {
    object["metadata"]["deletionTimestamp"] = json!(crate::testing::at(0));
    object["metadata"]["finalizers"] = json!(finalizers);
    object
}
