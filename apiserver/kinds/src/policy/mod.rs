//! Kinds of `policy`.

use jiff::Timestamp;
use keelson_machinery::{Cursor, FieldErrors, Value, names};

use crate::kind::{Column, Kind, Subresource, resource};
use crate::strategy::{self, Status};
use crate::{cells, check, rolling, set};

/// No pod has this label. It stands for the empty selector of `v1beta1`, which selected no pods.
const EMPTY_SELECTOR_LABEL: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

pub(crate) fn selector_of_no_pods() -> Value {
    serde_json::json!({"matchExpressions": [{"key": EMPTY_SELECTOR_LABEL, "operator": "Exists"}]})
}

/// A selector that gains a requirement must lose that label, or it would still select nothing.
fn remove_empty_selector_label(selector: &mut Value) {
    let is_label = |requirement: &Value| requirement["key"] == EMPTY_SELECTOR_LABEL;
    let has_label = selector["matchExpressions"]
        .as_array()
        .is_some_and(|all| all.iter().any(is_label));
    if has_label
        && *selector != selector_of_no_pods()
        && let Some(Value::Array(requirements)) = selector.get_mut("matchExpressions")
    {
        requirements.retain(|requirement| !is_label(requirement));
        set::remove_if_zero(selector, "matchExpressions");
    }
}

const COLUMNS: &[Column] = &[
    cells::NAME,
    cells::text(
        "Min Available",
        "The minimum number of pods that must be available.",
    ),
    cells::text(
        "Max Unavailable",
        "The maximum number of pods that may be unavailable.",
    ),
    cells::integer(
        "Allowed Disruptions",
        "Calculated number of pods that may be disrupted at this time.",
    ),
    cells::AGE,
];

/// PodDisruptionBudget: how many pods voluntary disruptions may take at once.
pub struct PodDisruptionBudget;

impl Kind for PodDisruptionBudget {
    resource!("policy", "v1", "poddisruptionbudgets");

    fn set_defaults(&self, obj: &mut Value) {
        if let Some(selector) = obj.pointer_mut("/spec/selector") {
            remove_empty_selector_label(selector);
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        strategy::start(obj);
        let status = set::object(obj, "status");
        for key in [
            "currentHealthy",
            "desiredHealthy",
            "disruptionsAllowed",
            "expectedPods",
        ] {
            set::put(status, key, 0);
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        strategy::keep_status_and_count(new, old);
    }

    fn validate(&self, new: &Value, old: Option<&Value>) -> FieldErrors {
        let metadata = strategy::metadata_errors(self, new, old, names::is_valid_path_segment_name);
        let mut e = FieldErrors::default();
        let spec = Cursor::root(new).child("spec");
        let (min, max) = (spec.child("minAvailable"), spec.child("maxUnavailable"));
        if !min.is_absent() && !max.is_absent() {
            check::invalid(
                &mut e,
                &spec,
                "minAvailable and maxUnavailable cannot be both set",
            );
        }
        for amount in [min, max] {
            rolling::int_or_percent(&mut e, &amount);
            rolling::at_most_all(&mut e, &amount);
        }
        check::label_selector(&mut e, &spec.child("selector"));
        check::one_of_or_absent(
            &mut e,
            &spec.child("unhealthyPodEvictionPolicy"),
            &["AlwaysAllow", "IfHealthyBudget"],
        );
        strategy::metadata_last(metadata, e, old)
    }

    fn subresource(&self, name: &str) -> Option<&dyn Subresource> {
        (name == "status").then_some(&STATUS)
    }

    fn unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &[Column] {
        COLUMNS
    }

    fn cells(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let amount = |value: &Value| -> Value {
            match value {
                Value::String(text) => text.clone().into(),
                Value::Number(number) => number.to_string().into(),
                _ => "N/A".into(),
            }
        };
        let spec = &obj["spec"];
        vec![
            cells::name(obj),
            amount(&spec["minAvailable"]),
            amount(&spec["maxUnavailable"]),
            cells::int(&obj["status"]["disruptionsAllowed"]),
            cells::age(obj, now),
        ]
    }
}

const STATUS: Status = Status {
    kept: &["spec"],
    kept_metadata: &[],
    validate: |new, _, e| {
        let status = Cursor::root(new).child("status");
        check::conditions(e, &status.child("conditions"));
        for key in [
            "disruptionsAllowed",
            "currentHealthy",
            "desiredHealthy",
            "expectedPods",
        ] {
            check::non_negative(e, &status.child(key));
        }
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn converted_empty_selector_gives_way_to_a_new_requirement() {
        let mut budget = json!({"spec": {"selector": selector_of_no_pods()}});
        PodDisruptionBudget.set_defaults(&mut budget);
        assert_eq!(budget["spec"]["selector"], selector_of_no_pods());
        budget["spec"]["selector"]["matchLabels"] = json!({"a": "b"});
        PodDisruptionBudget.set_defaults(&mut budget);
        assert_eq!(budget["spec"]["selector"], json!({"matchLabels": {"a": "b"}}));
    }
}
