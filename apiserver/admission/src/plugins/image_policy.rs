//! ImagePolicyWebhook (off by default): an external service decides which images pods may run.
//!
//! This module builds the `ImageReview` and interprets the answer. The API server makes the call.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use keelson_machinery::Status;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::section::{Error, require, under_key};
use crate::value::items;
use crate::{AdmissionAttributes, Operation};

pub const AUDIT_PREFIX: &str = "imagepolicywebhook.image-policy.k8s.io/";

#[derive(Clone, Debug)]
pub struct ImagePolicy {
    pub kubeconfig: PathBuf,
    pub allow_ttl: Duration,
    pub deny_ttl: Duration,
    pub retry_backoff: Duration,
    /// Admit pods when the backend fails.
    pub default_allow: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Section {
    kube_config_file: String,
    #[serde(rename = "allowTTL")]
    allow_ttl: i64,
    #[serde(rename = "denyTTL")]
    deny_ttl: i64,
    retry_backoff: i64,
    default_allow: bool,
}

impl ImagePolicy {
    pub(crate) fn from_section(section: Value) -> Result<Self, Error> {
        let section: Section = under_key(section, "imagePolicy")?;
        require(
            !section.kube_config_file.is_empty(),
            "kubeConfigFile",
            "is required",
        )?;
        for (field, seconds) in [("allowTTL", section.allow_ttl), ("denyTTL", section.deny_ttl)] {
            require(
                (-1..=1800).contains(&seconds),
                field,
                "must be at most 1800 seconds, or -1 to disable caching",
            )?;
        }
        require(
            (-1..=300_000).contains(&section.retry_backoff),
            "retryBackoff",
            "must be at most 300000 milliseconds, or -1",
        )?;
        let or_default = |value: i64, default: u64| {
            if value == 0 {
                default
            } else {
                value.max(0).unsigned_abs()
            }
        };
        Ok(Self {
            kubeconfig: section.kube_config_file.into(),
            allow_ttl: Duration::from_secs(or_default(section.allow_ttl, 300)),
            deny_ttl: Duration::from_secs(or_default(section.deny_ttl, 30)),
            retry_backoff: Duration::from_millis(or_default(section.retry_backoff, 500)),
            default_allow: section.default_allow,
        })
    }
}

/// The review for a write, or `None` if the write cannot start an image.
pub fn review(a: &AdmissionAttributes<'_>, pod: &Value) -> Option<Value> {
    let lists: &[&str] = match a.subresource {
        _ if !a.is_any("", "pods") || !matches!(a.operation, Operation::Create | Operation::Update) => {
            return None;
        }
        "" => &["containers", "initContainers"],
        "ephemeralcontainers" => &["ephemeralContainers"],
        _ => return None,
    };
    let containers = lists.iter().flat_map(|list| items(&pod["spec"][list]));
    let containers: Value = containers
        .map(|container| json!({"image": container["image"]}))
        .collect();
    let mut spec = json!({"containers": containers, "namespace": a.namespace});
    for (key, value) in pod["metadata"]["annotations"]
        .as_object()
        .into_iter()
        .flat_map(Map::iter)
    {
        if key.contains(".image-policy.k8s.io/") {
            spec["annotations"][key] = value.clone();
        }
    }
    Some(
        json!({"apiVersion": "imagepolicy.k8s.io/v1alpha1", "kind": "ImageReview", "metadata": {}, "spec": spec,
            "status": {"allowed": false}}),
    )
}

/// The backend's decision.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Verdict {
    pub allowed: bool,
    reason: Option<String>,
    pub audit_annotations: Option<BTreeMap<String, String>>,
}

impl Verdict {
    /// Reads the status of an `ImageReview`. A review without one denies.
    ///
    /// # Errors
    /// The status is malformed.
    pub fn of(review: &Value) -> Result<Self, serde_json::Error> {
        Option::deserialize(&review["status"]).map(Option::unwrap_or_default)
    }

    /// # Errors
    /// The backend denied the pod.
    pub fn enforce(&self, a: &AdmissionAttributes<'_>, pod: &Value) -> Result<(), Status> {
        match self.reason.as_deref().unwrap_or("") {
            _ if self.allowed => Ok(()),
            "" => Err(a.forbidden(pod, "one or more images rejected by webhook backend")),
            reason => Err(a.forbidden(
                pod,
                &format!("image policy webhook backend denied one or more images: {reason}"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;

    #[test]
    fn reviews_the_images_of_ephemeral_containers() {
        let pod =
            json!({"spec": {"containers": [{"image": "app"}], "ephemeralContainers": [{"image": "debug"}]}});
        let mut case = Case::pod(Operation::Update, pod.clone());
        case.subresource = "ephemeralcontainers";
        let review = review(&case.attributes(), &pod).unwrap();
        assert_eq!(review["spec"]["containers"], json!([{"image": "debug"}]));
    }
}
