//! A log line with its metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{self, Pod, PodSpec};
use kube::ResourceExt;

use crate::limits::{IMAGE_BYTES_MAX, LABELS_MAX};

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
    /// Empty for a component.
    pub fn namespace(&self) -> &str {
        match self {
            Self::Container(container) => &container.namespace,
            Self::Component(_) => "",
        }
    }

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
            .and_then(short_image);
        self.labels = pod
            .labels()
            .iter()
            .take(LABELS_MAX)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
    }
}

fn short_image(container: &v1::Container) -> Option<String> {
    let image = container.image.as_deref()?;
    Some(image[..image.floor_char_boundary(IMAGE_BYTES_MAX)].to_owned())
}

/// Keeps of a cached pod what [`Container::describe`] reads.
pub fn trim_pod(pod: &mut Pod) {
    let trim = |containers: Vec<v1::Container>| {
        Vec::from_iter(containers.iter().map(|container| v1::Container {
            name: container.name.clone(),
            image: short_image(container),
            ..v1::Container::default()
        }))
    };
    pod.spec = pod.spec.take().map(|spec| PodSpec {
        containers: trim(spec.containers),
        init_containers: spec.init_containers.map(trim),
        ..PodSpec::default()
    });
    pod.annotations_mut().retain(|key, _| key == MIRROR);
    let metadata = &mut pod.metadata;
    metadata.labels = metadata
        .labels
        .take()
        .map(|all| all.into_iter().take(LABELS_MAX).collect());
    (metadata.owner_references, metadata.finalizers, pod.status) = (None, None, None);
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
            let mut pod = serde_json::from_value(pod).unwrap();
            trim_pod(&mut pod);
            container.describe(&pod);
            assert_eq!(container.labels.len(), labels);
        }
    }

    #[test]
    fn image_is_shortened_because_every_record_repeats_it() {
        let spec = json!({"containers": [{"name": "", "image": "é".repeat(500_000)}]});
        let pod = json!({"metadata": {"uid": ""}, "spec": spec});
        let mut container = Container::default();
        container.describe(&serde_json::from_value(pod).unwrap());
        assert!(container.image.unwrap().len() <= 512);
    }
}
