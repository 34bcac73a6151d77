//! Converts protobuf objects of versions that are no longer served, which an old cluster's store may still hold.
//!
//! They are decoded with the current schema first. This adds what that misses or misreads.

use keelson_machinery::Value;
use prost::{DecodeError, Message};
use serde_json::json;

/// The field of an `extensions/v1beta1` DaemonSet that later versions lack.
#[derive(Message)]
struct DaemonSet {
    #[prost(message, required, tag = "2")]
    spec: DaemonSetSpec,
}

#[derive(Message)]
struct DaemonSetSpec {
    #[prost(int64, optional, tag = "5")]
    template_generation: Option<i64>,
}

/// The fields of a `v1beta1` Ingress that lead to its backends.
#[derive(Message)]
struct Ingress {
    #[prost(message, required, tag = "2")]
    spec: Spec,
}

#[derive(Message)]
struct Spec {
    #[prost(message, required, tag = "1")]
    backend: Backend,
    #[prost(message, repeated, tag = "3")]
    rules: Vec<Rule>,
}

#[derive(Message)]
struct Rule {
    #[prost(message, required, tag = "2")]
    value: RuleValue,
}

#[derive(Message)]
struct RuleValue {
    #[prost(message, required, tag = "1")]
    http: Http,
}

#[derive(Message)]
struct Http {
    #[prost(message, repeated, tag = "1")]
    paths: Vec<Path>,
}

#[derive(Message)]
struct Path {
    #[prost(message, required, tag = "2")]
    backend: Backend,
}

#[derive(Message)]
struct Backend {
    #[prost(string, tag = "1")]
    service: String,
    #[prost(message, required, tag = "2")]
    port: Port,
}

#[derive(Message)]
struct Port {
    #[prost(int32, tag = "2")]
    number: i32,
    #[prost(string, tag = "3")]
    name: String,
}

impl Backend {
    fn write(&self, parent: &mut Value, field: &str) {
        let port = match &*self.port.name {
            "" => json!({"number": self.port.number}),
            name => json!({"name": name}),
        };
        if !self.service.is_empty() {
            parent[field]["service"] = json!({"name": self.service, "port": port});
        }
    }
}

pub(super) fn convert(kind: &str, raw: &[u8], object: &mut Value) -> Result<(), DecodeError> {
    match kind {
        "Ingress" => add_backends(&Ingress::decode(raw)?.spec, &mut object["spec"]),
        "DaemonSet" => {
            if let Some(generation) = DaemonSet::decode(raw)?.spec.template_generation {
                object["spec"]["templateGeneration"] = generation.into();
            }
        }
        _ => {}
    }
    Ok(())
}

fn add_backends(old: &Spec, spec: &mut Value) {
    old.backend.write(spec, "defaultBackend");
    for (number, rule) in old.rules.iter().enumerate() {
        let paths = spec
            .pointer_mut(&format!("/rules/{number}/http/paths"))
            .and_then(Value::as_array_mut);
        for (path, old) in paths.into_iter().flatten().zip(&rule.value.http.paths) {
            old.backend.write(path, "backend");
        }
    }
}
