//! A log line with its metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use crate::limits::LABELS_MAX;

/// A mirror pod's annotation with the UID that its static pod has on the node.
const MIRROR: &str = "kubernetes.io/config.mirror";

#[derive(Clone, Debug)]
pub struct Record {
    pub origin: Arc<Origin>,
    /// Identifies the line on this node, also when it is read again.
    pub position: String,
    pub time: Timestamp,
    pub is_stderr: bool,
    pub message: String,
}

impl Record {
    pub fn stream(&self) -> &'static str {
        if self.is_stderr { "stderr" } else { "stdout" }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Container(Container),
    Component(String),
}

impl Origin {
    /// Equal for the lines of one container or component, also if the pod's labels change.
    pub fn source(&self) -> (&str, &str) {
        match self {
            Self::Container(container) => (&container.pod_uid, &container.name),
            Self::Component(name) => ("", name),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Container {
    pub namespace: String,
    pub pod: String,
    pub pod_uid: String,
    pub name: String,
    /// These two come from the API, and are empty if the pod was never seen there.
    pub image: Option<String>,
    pub labels: BTreeMap<String, String>,
}

impl Container {
    /// Takes the image and labels from `pod`, unless that is another pod of the same name.
    pub fn describe(&mut self, pod: &Pod) {
        if pod.annotations().get(MIRROR).or(pod.metadata.uid.as_ref()) != Some(&self.pod_uid) {
            return;
        }
        let mut all = pod.spec.iter().flat_map(|spec| {
            spec.containers
                .iter()
                .chain(spec.init_containers.iter().flatten())
        });
        self.image = all
            .find(|container| container.name == self.name)
            .and_then(|container| container.image.clone());
        self.labels = pod
            .labels()
            .iter()
            .take(LABELS_MAX)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
    }
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;

    use super::*;

    pub fn record(message: &str) -> Record {
        let container = Container {
            namespace: "shop".into(),
            pod: "web-0".into(),
            pod_uid: "u1".into(),
            name: "nginx".into(),
            image: Some("a\"]:1".into()),
            labels: [("app.kubernetes.io/name".into(), "web".into())].into(),
        };
        Record {
            origin: Arc::new(Origin::Container(container)),
            position: "0".into(),
            time: Timestamp::constant(86400, 123_456_789),
            is_stderr: false,
            message: message.into(),
        }
    }

    /// A line of a pod in `namespace` that has these label keys.
    pub fn labelled(namespace: &str, keys: impl IntoIterator<Item = String>, message: &str) -> Record {
        let container = Container {
            namespace: namespace.into(),
            pod_uid: namespace.into(),
            labels: keys.into_iter().map(|key| (key, "x".into())).collect(),
            ..Container::default()
        };
        Record {
            origin: Arc::new(Origin::Container(container)),
            ..record(message)
        }
    }

    #[test]
    fn labels_come_from_the_same_pod_or_its_mirror() {
        for (uid, annotations, labels) in [
            ("u1", json!({}), 1),
            ("u2", json!({MIRROR: "u1"}), 1),
            ("u2", json!({}), 0),
        ] {
            let pod = json!({"metadata": {"uid": uid, "annotations": annotations, "labels": {"a": "b"}}});
            let mut container = Container {
                pod_uid: "u1".into(),
                ..Container::default()
            };
            container.describe(&serde_json::from_value(pod).unwrap());
            assert_eq!(container.labels.len(), labels);
        }
    }
}
