//! Renders the API's objects, tables and discovery documents.

use std::collections::BTreeMap;

use jiff::Timestamp;
use keelson_machinery::Quantity;
use keelson_machinery::time::{format_rfc3339, format_std_duration};
use kube::api::ObjectMeta;
use serde_json::{Value, json};

use crate::route::{GROUP, Resource, Route, VERSIONS};
use crate::usage::{Reading, Usage};

/// A node or pod with its usage.
pub struct Measured<'a> {
    meta: &'a ObjectMeta,
    total: Usage,
    /// Empty for a node.
    containers: Vec<(&'a str, Usage)>,
}

impl<'a> Measured<'a> {
    pub fn node(meta: &'a ObjectMeta, reading: &Reading) -> Option<Self> {
        Some(Self {
            meta,
            total: reading.usage?,
            containers: Vec::new(),
        })
    }

    /// `None` until every container is measured, because a partial sum would mislead autoscalers.
    pub fn pod(meta: &'a ObjectMeta, readings: &'a BTreeMap<String, Reading>) -> Option<Self> {
        let containers = readings
            .iter()
            .map(|(name, reading)| Some((name.as_str(), reading.usage?)));
        let containers: Vec<_> = containers.collect::<Option<_>>()?;
        let total = containers.iter().map(|(_, usage)| *usage).reduce(|a, b| Usage {
            cpu_nanocores: a.cpu_nanocores.saturating_add(b.cpu_nanocores),
            memory_bytes: a.memory_bytes.saturating_add(b.memory_bytes),
            ..std::cmp::min_by_key(a, b, |usage| usage.time)
        })?;
        // Older readings belong to an earlier pod of the same name.
        let is_current = meta
            .creation_timestamp
            .as_ref()
            .is_none_or(|created| created.0 <= total.time);
        is_current.then_some(Self {
            meta,
            total,
            containers,
        })
    }

    pub fn total(&self) -> Usage {
        self.total
    }

    /// The NodeMetrics or PodMetrics.
    pub fn object(&self, route: &Route, now: Timestamp) -> Value {
        let resource = route.resource;
        let mut object = json!({
            "apiVersion": api_version(route.version),
            "kind": resource.kind(),
            "metadata": self.metadata(now),
            "timestamp": format_rfc3339(self.total.time),
            "window": self.window(),
        });
        let container = |(name, usage): &(&str, Usage)| json!({"name": name, "usage": quantities(usage)});
        match resource {
            Resource::Nodes => object["usage"] = quantities(&self.total),
            Resource::Pods => object["containers"] = self.containers.iter().map(container).collect(),
        }
        object
    }

    /// The table row. `include` is the `includeObject` parameter.
    pub fn row(&self, route: &Route, include: &str, now: Timestamp) -> Value {
        let object = match include {
            "None" => Value::Null,
            "Object" => self.object(route, now),
            _ => {
                json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": self.metadata(now)})
            }
        };
        let usage = quantities(&self.total);
        json!({"cells": [self.meta.name, usage["cpu"], usage["memory"], self.window()], "object": object})
    }

    fn window(&self) -> String {
        format_std_duration(self.total.window.unsigned_abs())
    }

    fn metadata(&self, now: Timestamp) -> ObjectMeta {
        ObjectMeta {
            name: self.meta.name.clone(),
            namespace: self.meta.namespace.clone(),
            labels: self.meta.labels.clone(),
            creation_timestamp: Some(now.into()),
            ..ObjectMeta::default()
        }
    }
}

fn quantities(usage: &Usage) -> Value {
    json!({
        "cpu": Quantity::parse_or_zero(&format!("{}n", usage.cpu_nanocores)).to_string(),
        "memory": Quantity::from_bytes(usage.memory_bytes).to_string(),
    })
}

fn api_version(version: &str) -> String {
    format!("{GROUP}/{version}")
}

pub fn list(route: &Route, items: impl Iterator<Item = Value>) -> String {
    let (kind, version, items) = (route.resource.kind(), api_version(route.version), joined(items));
    format!(r#"{{"kind":"{kind}List","apiVersion":"{version}","metadata":{{}},"items":[{items}]}}"#)
}

pub fn table(rows: impl Iterator<Item = Value>) -> String {
    let columns = [
        ("Name", "name", "Name of the node or pod"),
        ("cpu", "quantity", "Average CPU usage in the window"),
        ("memory", "quantity", "Working set at the end of the window"),
        ("Window", "duration", "Length of the window"),
    ]
    .map(|(name, format, description)| {
        json!({"name": name, "type": "string", "format": format, "description": description, "priority": 0})
    });
    let (columns, rows) = (json!(columns), joined(rows));
    format!(
        r#"{{"kind":"Table","apiVersion":"meta.k8s.io/v1","metadata":{{}},"columnDefinitions":{columns},"rows":[{rows}]}}"#
    )
}

/// Serializes one value at a time: the tree of a long list would take many times the memory of its text.
fn joined(values: impl Iterator<Item = Value>) -> String {
    values
        .map(|value| value.to_string())
        .collect::<Vec<_>>()
        .join(",")
}

/// The discovery document at `path`.
pub fn discovery(path: &str) -> Option<Value> {
    let versions = VERSIONS.map(|version| json!({"groupVersion": api_version(version), "version": version}));
    let group = json!({
        "kind": "APIGroup", "apiVersion": "v1", "name": GROUP, "versions": versions, "preferredVersion": versions[0],
    });
    let describe = |resource: Resource| {
        json!({
            "name": resource.name(), "singularName": "", "kind": resource.kind(),
            "namespaced": resource == Resource::Pods, "verbs": ["get", "list"],
        })
    };
    match path.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["apis"] => Some(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": [group]})),
        ["apis", GROUP] => Some(group),
        ["apis", GROUP, version] if VERSIONS.contains(&version) => Some(json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": api_version(version),
            "resources": [describe(Resource::Nodes), describe(Resource::Pods)],
        })),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{PerNode, parse};
    use crate::usage::next_readings;

    /// The cells of a pod after scrapes at 10 s intervals, each of which lists these containers.
    fn cells(created_s: i64, scrapes: &[&[&str]]) -> Option<Value> {
        let mut readings = PerNode::default();
        for (round, containers) in (1..).zip(scrapes) {
            let lines = containers.iter().map(|name| {
                let labels = format!(r#"{{container="{name}",namespace="n",pod="p"}}"#);
                format!(
                    "container_cpu_usage_seconds_total{labels} {round}\n\
                     container_memory_working_set_bytes{labels} 4096\n"
                )
            });
            let samples = parse(&lines.collect::<String>(), Timestamp::constant(round * 10, 0));
            readings = next_readings(&readings, samples);
        }
        let created = Timestamp::constant(created_s, 0);
        let meta =
            serde_json::from_value(json!({"name": "p", "creationTimestamp": created.to_string()})).unwrap();
        let pod = Measured::pod(&meta, readings.pods.values().next()?)?;
        let uri = http::Uri::from_static("/apis/metrics.k8s.io/v1/pods");
        Some(pod.row(&Route::parse(&uri)?, "", created)["cells"].take())
    }

    #[test]
    fn pod_row_sums_its_containers() {
        assert_eq!(
            cells(0, &[&["a", "b"], &["a", "b"]]),
            Some(json!(["p", "200m", "8Ki", "10s"]))
        );
        assert_eq!(
            cells(0, &[&["a", "b"], &["a"]]),
            Some(json!(["p", "100m", "4Ki", "10s"]))
        );
    }

    #[test]
    fn omits_partly_measured_and_recreated_pods() {
        assert_eq!(cells(0, &[&["a"], &["a", "b"]]), None);
        assert_eq!(cells(25, &[&["a"], &["a"]]), None);
    }

    #[test]
    fn answers_in_the_requested_version() {
        for version in ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"] {
            let uri = format!("/apis/{version}/nodes").parse().unwrap();
            let list = list(&Route::parse(&uri).unwrap(), std::iter::empty());
            assert_eq!(
                serde_json::from_str::<Value>(&list).unwrap()["apiVersion"],
                version
            );
            assert_eq!(
                discovery(&format!("/apis/{version}")).unwrap()["groupVersion"],
                version
            );
        }
        assert_eq!(discovery("/apis/metrics.k8s.io/v2"), None);
    }
}
