//! Removes the fields of a pod that only its node and the scheduler need.
//!
//! References to claims and Secrets must stay: both are protected from deletion while a pod uses them.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{ContainerStatus, EnvVar, Pod, ResourceRequirements, Volume};
use keelson_client::projection::{CONTAINER_RUNTIME_FIELDS, CONTAINER_STATUS_RUNTIME_FIELDS, Projection};

const UNREAD_SPEC_FIELDS: &[&str] = &[
    "dnsConfig",
    "dnsPolicy",
    "hostAliases",
    "nodeSelector",
    "preemptionPolicy",
    "schedulerName",
    "securityContext",
    "topologySpreadConstraints",
];

#[derive(Clone, Debug)]
pub struct WithoutNodeFields;

impl Projection for WithoutNodeFields {
    type Object = Pod;

    fn skipped(type_name: &str) -> &'static [&'static str] {
        match type_name {
            "ObjectMeta" => &["managedFields"],
            "PodSpec" => UNREAD_SPEC_FIELDS,
            "Container" => CONTAINER_RUNTIME_FIELDS,
            "ContainerStatus" => CONTAINER_STATUS_RUNTIME_FIELDS,
            "EnvVar" => &["name", "value"],
            "VolumeProjection" => &["configMap", "downwardAPI", "serviceAccountToken"],
            _ => &[],
        }
    }
}

/// Drops unneeded list items and spare capacity. A `Volume` or `Container` takes kilobytes even if it is empty.
pub fn trim(pod: &mut Pod) {
    let meta = &mut pod.metadata;
    meta.annotations.take_if(|annotations| {
        annotations.retain(|key, _| is_read_by_controllers(key));
        annotations.is_empty()
    });
    meta.owner_references.iter_mut().for_each(Vec::shrink_to_fit);
    if let Some(spec) = &mut pod.spec {
        spec.tolerations.iter_mut().for_each(Vec::shrink_to_fit);
        retain(&mut spec.volumes, may_use_claim_or_secret);
        for containers in spec.init_containers.iter_mut().chain([&mut spec.containers]) {
            containers.shrink_to_fit();
            for container in containers {
                retain(&mut container.env, uses_secret);
                container.ports.iter_mut().for_each(Vec::shrink_to_fit);
            }
        }
    }
    if let Some(status) = &mut pod.status {
        status.conditions.iter_mut().for_each(Vec::shrink_to_fit);
        status.container_statuses.iter_mut().for_each(Vec::shrink_to_fit);
        let containers = pod.spec.as_ref().map_or(&[][..], |spec| &spec.containers);
        let desired = containers
            .iter()
            .filter_map(|one| Some((&one.name, one.resources.as_ref()?)));
        let desired: HashMap<_, _> = desired.collect();
        for container in status.container_statuses.iter_mut().flatten() {
            drop_unchanged_resources(container, desired.get(&container.name).copied());
        }
        status
            .init_container_statuses
            .iter_mut()
            .for_each(Vec::shrink_to_fit);
    }
}

/// Outside a resize, a container's status repeats the resources of its spec.
fn drop_unchanged_resources(status: &mut ContainerStatus, desired: Option<&ResourceRequirements>) {
    if let Some(desired) = desired
        && status.resources.as_ref() == Some(desired)
        && status.allocated_resources == desired.requests
    {
        (status.resources, status.allocated_resources) = (None, None);
    }
}

fn is_read_by_controllers(annotation: &str) -> bool {
    annotation.contains("kubernetes.io/") && !annotation.starts_with("kubectl.")
}

fn retain<T>(items: &mut Option<Vec<T>>, keep: fn(&T) -> bool) {
    if let Some(items) = items {
        items.retain(keep);
        items.shrink_to_fit();
    }
}

fn uses_secret(variable: &EnvVar) -> bool {
    variable
        .value_from
        .as_ref()
        .is_some_and(|source| source.secret_key_ref.is_some())
}

fn may_use_claim_or_secret(volume: &Volume) -> bool {
    if let Some(projected) = &volume.projected {
        return projected
            .sources
            .iter()
            .flatten()
            .any(|source| source.secret.is_some());
    }
    volume.config_map.is_none()
        && volume.downward_api.is_none()
        && volume.empty_dir.is_none()
        && volume.host_path.is_none()
}

#[cfg(test)]
mod tests {
    use keelson_client::projection::Projected;
    use serde_json::json;

    use super::*;

    #[test]
    fn keeps_only_the_annotations_of_controllers() {
        let kept = [
            "batch.kubernetes.io/job-completion-index",
            "controller.kubernetes.io/pod-deletion-cost",
        ];
        let dropped = [
            "example.com/note",
            "kubectl.kubernetes.io/last-applied-configuration",
        ];
        let mut pod = Pod::default();
        let all = kept.iter().chain(&dropped);
        pod.metadata.annotations = Some(all.map(|key| (key.to_string(), "1".to_owned())).collect());
        trim(&mut pod);
        assert!(pod.metadata.annotations.unwrap().keys().eq(kept));
    }

    #[test]
    fn keeps_the_resources_in_a_status_only_during_a_resize() {
        for (applied, is_kept) in [("1", false), ("2", true)] {
            let status = json!({"name": "c", "resources": {"requests": {"cpu": applied}},
                "allocatedResources": {"cpu": "1"}});
            let mut pod: Pod = crate::testing::object(json!({
                "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
                "status": {"containerStatuses": [status]},
            }));
            trim(&mut pod);
            assert_eq!(json!(pod.status).to_string().contains("cpu"), is_kept);
        }
    }

    #[test]
    fn keeps_references_to_claims_and_secrets() {
        let pod = json!({"spec": {
            "containers": [{"args": ["dropped"], "envFrom": [{"secretRef": {"name": "kept"}}], "env": [
                {"value": "dropped"}, {"valueFrom": {"secretKeyRef": {"name": "kept"}}},
            ]}],
            "volumes": [
                {"persistentVolumeClaim": {"claimName": "kept"}}, {"name": "kept", "ephemeral": {}},
                {"secret": {"secretName": "kept"}}, {"csi": {"nodePublishSecretRef": {"name": "kept"}}},
                {"projected": {"sources": [{"secret": {"name": "kept"}}]}},
                {"name": "dropped", "projected": {"sources": [{"configMap": {}}]}}, {"name": "dropped", "emptyDir": {}},
            ],
        }});
        let Projected::<WithoutNodeFields>(mut pod) = serde_json::from_str(&pod.to_string()).unwrap();
        trim(&mut pod);
        let text = json!(pod).to_string();
        assert_eq!(
            (text.matches("kept").count(), text.matches("dropped").count()),
            (7, 0),
            "{text}"
        );
    }
}
