//! The condition `EvictionInProgress` of a DeviceTaintRule. Pure; the messages are upstream's.

use std::collections::BTreeSet;

use jiff::Timestamp;
use keelson_client::Key;
use keelson_controller::{Action, Plan};
use keelson_rules::kinds::DeviceTaintRule;
use keelson_rules::taints::NO_EXECUTE;

use crate::conditions;

const CONDITION: &str = "EvictionInProgress";
const NO_EFFECT: &str = "None";

/// What a rule selects.
#[derive(Default)]
pub struct Selected {
    pub published_devices: usize,
    pub allocated_devices: usize,
    /// The pods that its taint evicts, or would evict with the effect NoExecute.
    pub pods: BTreeSet<Key>,
    /// Pods that this process has evicted for it.
    pub evicted: usize,
}

/// Whether the rule is a dry run whose result is written already.
pub fn is_final(rule: &DeviceTaintRule) -> bool {
    let mut all = rule
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    rule.spec.taint.effect == NO_EFFECT
        && all.any(|one| one.type_ == CONDITION && one.observed_generation == rule.metadata.generation)
}

pub fn reconcile(rule: &DeviceTaintRule, selected: &Selected, now: Timestamp) -> Plan {
    let (reason, mut sentences) = describe(&rule.spec.taint.effect, selected);
    if selected.evicted > 0 {
        let pods = counted(selected.evicted, "pod", "pods");
        sentences.push(format!("{pods} evicted since starting the controller."));
    }
    let is_evicting = rule.spec.taint.effect == NO_EXECUTE && !selected.pods.is_empty();
    let condition = conditions::new(
        &rule.metadata,
        CONDITION,
        is_evicting,
        reason,
        sentences.join(" "),
        now,
    );
    let mut updated = rule.clone();
    let status = updated.status.get_or_insert_default();
    conditions::set(status.conditions.get_or_insert_default(), condition);
    Plan {
        status: (updated != *rule).then(|| Action::update_status(&updated)),
        ..Plan::default()
    }
}

fn describe(effect: &str, selected: &Selected) -> (&'static str, Vec<String>) {
    let namespaces = BTreeSet::from_iter(selected.pods.iter().map(|pod| &pod.namespace));
    let namespaces = counted(namespaces.len(), "namespace", "different namespaces");
    match (effect, selected.pods.len()) {
        (NO_EXECUTE, 0) if selected.evicted == 0 => ("NotStarted", Vec::new()),
        (NO_EXECUTE, 0) => ("Completed", Vec::new()),
        (NO_EXECUTE, pods) => {
            let pods = counted(pods, "pod needs", "pods need");
            (
                "PodsPendingEviction",
                vec![format!("{pods} to be evicted in {namespaces}.")],
            )
        }
        (NO_EFFECT, pods) => {
            let message = format!(
                "{} selected. {} selected. {} would be evicted in {namespaces} if the effect was NoExecute. \
                 This information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
                counted(
                    selected.published_devices,
                    "published device",
                    "published devices"
                ),
                counted(
                    selected.allocated_devices,
                    "allocated device",
                    "allocated devices"
                ),
                counted(pods, "pod", "pods"),
            );
            ("NoEffect", vec![message])
        }
        _ => (
            "OtherEffect",
            vec!["Eviction only happens for the NoExecute effect.".to_owned()],
        ),
    }
}

fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn condition_counts_pods_and_is_written_once() {
        let pending = "True 2 pods need to be evicted in 2 different namespaces. 1 pod evicted since";
        for (effect, namespaces, expected) in [
            ("NoExecute", &["a", "b"][..], pending),
            (
                "NoExecute",
                &[],
                "False 1 pod evicted since starting the controller.",
            ),
            ("NoSchedule", &["a"], "False Eviction only happens"),
            (
                "None",
                &["a"],
                "False 0 published devices selected. 0 allocated devices selected. 1 pod would",
            ),
        ] {
            let selected = Selected {
                pods: namespaces
                    .iter()
                    .map(|namespace| Key::new(namespace, "p"))
                    .collect(),
                evicted: 1,
                ..Selected::default()
            };
            let rule = object(json!({"spec": {"taint": {"effect": effect}}}));
            let rule: DeviceTaintRule = object(reconcile(&rule, &selected, at(0)).status.unwrap().body);
            let condition = rule.status.clone().unwrap().conditions.unwrap().remove(0);
            let text = format!("{} {}", condition.status, condition.message);
            assert!(text.starts_with(expected), "{text}");
            assert_eq!(reconcile(&rule, &selected, at(9)), Plan::nothing());
            assert_eq!(is_final(&rule), effect == "None");
        }
    }
}
