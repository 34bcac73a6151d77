//! Which daemon pods are up to date, and which revisions are no longer needed.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetSpec};
use keelson_controller::{Action, Plan, Verb};
use serde_json::json;

use super::{BURST, Observed};
use crate::history::{self, HASH_LABEL};
use crate::pod_cache::CachedPod;
use crate::{refusals, template};

/// The label of a pod with the template generation that it was made from.
pub(super) const GENERATION_LABEL: &str = "pod-template-generation";

/// The API server raises this number when the template is edited, but not when it gains a default.
pub(super) fn template_generation(set: &DaemonSet) -> Option<&String> {
    let annotations = set.metadata.annotations.as_ref()?;
    annotations.get("deprecated.daemonset.template.generation")
}

fn hash_of(pod: &CachedPod) -> Option<&str> {
    pod.labels()?.get(HASH_LABEL).map(String::as_str)
}

/// The revision of the current template.
pub(super) struct Latest<'a> {
    revision: &'a ControllerRevision,
    /// Other revisions with the same template.
    duplicates: Vec<&'a ControllerRevision>,
    generation: Option<&'a String>,
}

impl<'a> Latest<'a> {
    pub(super) fn new(seen: &Observed<'a>, revision: &'a ControllerRevision) -> Self {
        let is_duplicate = |other: &&ControllerRevision| {
            let data = history::data(other).zip(history::data(revision));
            other.metadata.name != revision.metadata.name && data.is_some_and(|(a, b)| template::same(a, b))
        };
        Self {
            revision,
            duplicates: seen
                .revisions
                .iter()
                .map(Arc::as_ref)
                .filter(is_duplicate)
                .collect(),
            generation: template_generation(seen.set),
        }
    }

    pub(super) fn hash(&self) -> &str {
        history::hash(self.revision)
    }

    /// Whether the pod was made from the current template.
    pub(super) fn includes(&self, pod: &CachedPod) -> bool {
        let generation = pod.labels().and_then(|labels| labels.get(GENERATION_LABEL));
        hash_of(pod) == Some(self.hash())
            || (generation.is_some() && generation == self.generation)
            || self.is_of_duplicate(pod)
    }

    fn is_of_duplicate(&self, pod: &CachedPod) -> bool {
        let is_duplicate = |own| self.duplicates.iter().any(|other| history::hash(other) == own);
        hash_of(pod).is_some_and(|own| own != self.hash() && is_duplicate(own))
    }

    /// Moves the pods of duplicate revisions to this one. Once none is left, deletes those revisions.
    pub(super) fn merge_duplicates(&self, pods: &[Arc<CachedPod>]) -> Plan {
        let relabel = |pod: &Arc<CachedPod>| {
            let patch = json!({"metadata": {"labels": {HASH_LABEL: self.hash()}}});
            Action::patch(Verb::StrategicPatch, pod.as_ref(), patch).tolerating(&[404])
        };
        let outdated = pods.iter().filter(|pod| self.is_of_duplicate(pod));
        let patches = refusals::all_patches(outdated.take(BURST).map(relabel));
        if !patches.actions.is_empty() {
            return patches;
        }
        let existing = self
            .duplicates
            .iter()
            .filter(|r| r.metadata.deletion_timestamp.is_none());
        Plan::of(existing.map(|revision| Action::delete(*revision)).collect())
    }

    /// Deletes the oldest unused revisions beyond the limit. Unlike a StatefulSet's, those in use count towards it.
    pub(super) fn limit_history(&self, seen: &Observed, spec: &DaemonSetSpec) -> Plan {
        let hashes = seen.pods.iter().filter_map(|pod| hash_of(pod));
        let live: HashSet<String> = hashes.map(str::to_owned).collect();
        let name = &self.revision.metadata.name;
        let old = seen
            .revisions
            .iter()
            .filter(|revision| revision.metadata.name != *name);
        let in_use = old
            .filter(|revision| live.contains(history::hash(revision)))
            .count() as i32;
        let limit = (spec.revision_history_limit.unwrap_or(10) - in_use).max(0);
        let keep = [name.as_deref().unwrap_or_default()];
        Plan::of(history::cleanup(seen.revisions, &live, &keep, Some(limit)))
    }
}
