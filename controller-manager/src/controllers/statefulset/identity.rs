//! Builds the pod and the claims of an ordinal.

use std::collections::HashSet;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume,
};
use keelson_client::Key;
use keelson_controller::{Action, Verb};
use keelson_rules::field::Field;
use serde_json::json;

use crate::history::HASH_LABEL;
use crate::pod_cache::CachedPod;
use crate::{owner, pods};

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The ordinal in a pod's name; `None` when the name is not of this set.
pub(super) fn ordinal(set: &StatefulSet, pod: &CachedPod) -> Option<i32> {
    let (parent, number) = pod.identity.name.as_deref()?.rsplit_once('-')?;
    let digits = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    (digits && Some(parent) == set.metadata.name.as_deref())
        .then(|| number.parse().ok())
        .flatten()
}

pub(super) fn pod_name(set: &StatefulSet, ordinal: i32) -> String {
    format!("{}-{ordinal}", set.metadata.name.as_deref().unwrap_or_default())
}

/// The pod of an ordinal, of a revision.
pub(super) fn pod(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PodTemplateSpec,
    ordinal: i32,
    revision: &str,
) -> Pod {
    let namespace = set.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod_name(set, ordinal);
    let mut pod = pods::from_template(template, namespace, owner::reference(set));
    pod.metadata.name = Some(name.clone());
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME_LABEL.to_owned(), name.clone());
    labels.insert(POD_INDEX_LABEL.to_owned(), ordinal.to_string());
    labels.insert(HASH_LABEL.to_owned(), revision.to_owned());
    let pod_spec = pod.spec.get_or_insert_default();
    pod_spec.hostname = Some(name);
    pod_spec.subdomain.clone_from(&spec.service_name);
    let templates = spec.volume_claim_templates.as_deref().unwrap_or_default();
    let mut volumes: Vec<Volume> = pod_spec.volumes.take().unwrap_or_default();
    let claimed: HashSet<&String> = templates
        .iter()
        .filter_map(|t| t.metadata.name.as_ref())
        .collect();
    volumes.retain(|volume| !claimed.contains(&volume.name));
    volumes.splice(
        0..0,
        templates.iter().map(|template| Volume {
            name: template.metadata.name.clone().unwrap_or_default(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim_name(set, template, ordinal),
                read_only: Some(false),
            }),
            ..Volume::default()
        }),
    );
    pod_spec.volumes = (!volumes.is_empty()).then_some(volumes);
    pod
}

/// Adds the labels with its name and ordinal to a pod that lacks them, as an adopted one does.
pub(super) fn label(pod: &CachedPod, ordinal: i32) -> Option<Action> {
    let name = pod.identity.name.as_ref();
    if pod.labels().and_then(|labels| labels.get(POD_NAME_LABEL)) == name {
        return None;
    }
    let patch = json!({"metadata": {"labels": {POD_NAME_LABEL: name, POD_INDEX_LABEL: ordinal.to_string()}}});
    Some(Action::patch(Verb::StrategicPatch, pod, patch).tolerating(&[404]))
}

/// The keys of the set's claims, without the dash and the ordinal at their end.
pub(super) fn claim_prefixes(set: &StatefulSet) -> Vec<String> {
    let Key { namespace, name } = Key::of(set);
    let templates = set
        .spec
        .as_option()
        .into_iter()
        .flat_map(|spec| spec.volume_claim_templates.iter().flatten());
    let names = templates.filter_map(|template| template.metadata.name.as_ref());
    names
        .map(|template| Key::new(&namespace, &format!("{template}-{name}")).to_string())
        .collect()
}

pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!(
        "{}-{}-{ordinal}",
        template.metadata.name.as_deref().unwrap_or_default(),
        set.metadata.name.as_deref().unwrap_or_default()
    )
}

/// The claim of a template for an ordinal.
pub(super) fn claim(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PersistentVolumeClaim,
    ordinal: i32,
) -> PersistentVolumeClaim {
    let mut claim = template.clone();
    claim.metadata.name = Some(claim_name(set, template, ordinal));
    claim.metadata.namespace.clone_from(&set.metadata.namespace);
    let labels = claim.metadata.labels.get_or_insert_default();
    labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
    claim.status = None;
    claim
}
