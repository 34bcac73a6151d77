//! Validates a namespace's Pod Security labels and warns about existing pods that a new level would reject.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader, Status, meta};
use serde_json::Value;

use super::names::plural;
use super::policy::{Level, Policy, Standard, label};
use super::{PodSecurity, checks};
use crate::AdmissionAttributes;
use crate::value::str_of;

const PODS: GroupResource = GroupResource::new("", "pods");
/// How many pods are checked when a namespace's level changes.
const PODS_CHECKED_MAX: usize = 3000;

impl PodSecurity {
    /// Invalid labels that a namespace already has may stay.
    pub(super) fn validate_namespace(
        &self,
        a: &AdmissionAttributes<'_>,
        namespace: &Value,
    ) -> Result<(), Status> {
        let (_, errors) = self.defaults.with_labels(namespace);
        match errors.is_empty()
            || a.old
                .is_some_and(|old| self.defaults.with_labels(old).1 == errors)
        {
            true => Ok(()),
            false => Err(Status::invalid(
                &a.kind.group_kind(),
                meta::name(namespace),
                &errors,
            )),
        }
    }

    pub(super) fn namespace_warnings(
        &self,
        namespace: &Value,
        old: Option<&Value>,
        reader: &dyn ObjectReader,
    ) -> Vec<String> {
        let (policy, _) = self.defaults.with_labels(namespace);
        let (name, new) = (meta::name(namespace), policy.enforce);
        match old.map(|old| self.defaults.with_labels(old).0.enforce) {
            Some(old)
                if new.level == Level::Privileged || new.minor == old.minor && new.level <= old.level =>
            {
                Vec::new()
            }
            _ if self.exemptions.namespaces.contains(name) => {
                self.ignored_labels(namespace, policy).into_iter().collect()
            }
            Some(_) => self.existing_pods(name, new, reader),
            None => Vec::new(),
        }
    }

    fn ignored_labels(&self, namespace: &Value, policy: Policy) -> Option<String> {
        let is_labelled = |mode: &str| {
            label(namespace, mode)
                .or(label(namespace, &format!("{mode}-version")))
                .is_some()
        };
        let labelled = policy.active_modes().filter(|(mode, _)| is_labelled(mode));
        let modes: Vec<String> = labelled
            .map(|(mode, standard)| format!("{mode}={standard}"))
            .collect();
        let (name, modes) = (meta::name(namespace), modes.join(", "));
        (!modes.is_empty() && policy.active_modes().ne(self.defaults.active_modes())).then(|| {
            format!(
                "namespace {name:?} is exempt from Pod Security, and the policy ({modes}) will be ignored"
            )
        })
    }

    fn existing_pods(&self, namespace: &str, standard: Standard, reader: &dyn ObjectReader) -> Vec<String> {
        let mut pods = reader.list(&PODS, Some(namespace));
        pods.retain(|pod| !self.exemptions.has_runtime_class_of(pod));
        let pods = replicas_last(pods);
        // The first pod's name and the number of others, for each combination of reasons.
        let mut groups: BTreeMap<String, (&str, usize)> = BTreeMap::new();
        for pod in pods.iter().take(PODS_CHECKED_MAX) {
            let reasons: Vec<&str> = checks::violations(standard, pod)
                .iter()
                .map(|found| found.reason)
                .collect();
            let name = meta::name(pod);
            if !reasons.is_empty() {
                groups
                    .entry(reasons.join(", "))
                    .and_modify(|group| *group = (group.0.min(name), group.1 + 1))
                    .or_insert((name, 0));
            }
        }
        let mut warnings = Vec::new();
        let (subject, total) = ("new PodSecurity enforce level", pods.len());
        if total > PODS_CHECKED_MAX {
            warnings.push(format!(
                "{subject} only checked against the first {PODS_CHECKED_MAX} of {total} existing pods"
            ));
        }
        if !groups.is_empty() {
            warnings.push(format!(
                "existing pods in namespace {namespace:?} violate the {subject} \"{standard}\""
            ));
        }
        let lines = groups.iter().map(|(reasons, (name, others))| match others {
            0 => format!("{name}: {reasons}"),
            _ => format!(
                "{name} (and {others} other {}): {reasons}",
                plural("pod", "pods", *others)
            ),
        });
        warnings.extend(lines.collect::<BTreeSet<_>>());
        warnings
    }
}

/// Replicas are alike, so they must not use up [`PODS_CHECKED_MAX`] before other workloads are checked.
fn replicas_last(pods: Vec<Arc<Value>>) -> Vec<Arc<Value>> {
    let mut controllers = BTreeSet::new();
    let (mut first, replicas): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| {
        meta::controller_of(pod).is_none_or(|owner| controllers.insert(str_of(&owner["uid"]).to_owned()))
    });
    first.extend(replicas);
    first
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn checks_one_pod_of_each_controller_before_its_replicas() {
        let pods = [("a1", "a"), ("a2", "a"), ("b1", "b"), ("c1", ""), ("c2", "")].map(|(name, uid)| {
            let owner = json!({"uid": uid, "controller": !uid.is_empty()});
            Arc::new(json!({"metadata": {"name": name, "ownerReferences": [owner]}}))
        });
        let ordered = replicas_last(pods.to_vec());
        let names: Vec<&str> = ordered.iter().map(|pod| meta::name(pod)).collect();
        assert_eq!(names, ["a1", "b1", "c1", "c2", "a2"]);
    }
}
