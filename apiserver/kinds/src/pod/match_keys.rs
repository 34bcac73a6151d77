//! `matchLabelKeys` of affinity terms and spread constraints: at creation the pod's own labels are merged into the
//! selectors, so that schedulers need only the selectors (KEP-3633, KEP-3243).

use keelson_machinery::{FieldErrors, Path, Value};
use serde_json::json;

use super::affinity::{PREFERRED, REQUIRED};
use crate::cells::list;
use crate::set;

/// The copies of label values together. With [`KEYS_MAX`] keys, each still has room for a valid value.
const COPIED_BYTES_MAX: usize = 1024 * 1024;
/// Each key becomes an expression that takes hundreds of times its size in memory.
const KEYS_MAX: usize = 10_000;

/// Refuses a new pod whose keys [`merge`] left out.
pub fn validate(e: &mut FieldErrors, pod: &Value) {
    if count(&pod["spec"]) > KEYS_MAX {
        let detail = format!("may not have more than {KEYS_MAX} matchLabelKeys and mismatchLabelKeys in all");
        e.forbidden(&Path::new("spec"), detail);
    }
}

fn count(spec: &Value) -> usize {
    let affinities = ["podAffinity", "podAntiAffinity"].map(|kind| &spec["affinity"][kind]);
    let required = affinities.iter().flat_map(|affinity| list(&affinity[REQUIRED]));
    let weighted = affinities.iter().flat_map(|affinity| list(&affinity[PREFERRED]));
    let terms = required
        .chain(weighted.map(|term| &term["podAffinityTerm"]))
        .chain(list(&spec["topologySpreadConstraints"]));
    terms
        .map(|term| list(&term["matchLabelKeys"]).len() + list(&term["mismatchLabelKeys"]).len())
        .sum()
}

/// Merges the keys of every term of the pod.
pub fn merge(pod: &mut Value) {
    let keys = count(&pod["spec"]);
    if !(1..=KEYS_MAX).contains(&keys) {
        return;
    }
    let mut labels = pod["metadata"]["labels"].clone();
    if let Some(labels) = labels.as_object_mut() {
        labels.retain(|_, value| {
            value
                .as_str()
                .is_some_and(|text| text.len() <= COPIED_BYTES_MAX / keys)
        });
    }
    let spec = set::object(pod, "spec");
    for constraint in set::items(spec, "topologySpreadConstraints") {
        selector(constraint, &labels, "matchLabelKeys", "In");
    }
    let Some(affinity) = set::some(spec, "affinity") else {
        return;
    };
    for key in ["podAffinity", "podAntiAffinity"] {
        let Some(affinity) = set::some(affinity, key) else {
            continue;
        };
        for term in set::items(affinity, REQUIRED) {
            affinity_term(term, &labels);
        }
        for weighted in set::items(affinity, PREFERRED) {
            if let Some(term) = set::some(weighted, "podAffinityTerm") {
                affinity_term(term, &labels);
            }
        }
    }
}

fn affinity_term(term: &mut Value, labels: &Value) {
    selector(term, labels, "matchLabelKeys", "In");
    selector(term, labels, "mismatchLabelKeys", "NotIn");
}

/// A key the pod does not carry selects nothing more.
fn selector(term: &mut Value, labels: &Value, list: &str, operator: &str) {
    let keys = term[list].as_array().cloned().unwrap_or_default();
    let Some(selector) = set::some(term, "labelSelector") else {
        return;
    };
    for key in keys {
        let name = key.as_str().unwrap_or("");
        let Some(value) = labels.get(name) else { continue };
        set::absent(selector, "matchExpressions", json!([]));
        if let Some(expressions) = selector["matchExpressions"].as_array_mut() {
            expressions.push(json!({"key": name, "operator": operator, "values": [value]}));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_labels_join_the_selector() {
        let mut pod = json!({"metadata": {"labels": {"hash": "1"}}, "spec": {"topologySpreadConstraints": [
            {"labelSelector": {"matchLabels": {"app": "a"}}, "matchLabelKeys": ["hash", "other"]}]}});
        merge(&mut pod);
        assert_eq!(
            pod["spec"]["topologySpreadConstraints"][0]["labelSelector"]["matchExpressions"],
            json!([{"key": "hash", "operator": "In", "values": ["1"]}])
        );
    }
}
