//! Rounds the amounts in resource lists up to thousandths, as upstream's defaulting does: `0.0005` becomes `1m`.

use keelson_machinery::{Quantity, Value};

use crate::set;

/// Rounds the resource lists named `lists` in `parent`.
pub fn round(parent: &mut Value, lists: &[&str]) {
    for list in lists {
        for (_, amount) in parent
            .get_mut(list)
            .and_then(Value::as_object_mut)
            .into_iter()
            .flatten()
        {
            if let Some(exact) = Quantity::from_json(amount)
                && exact != exact.rounded_to_milli()
            {
                *amount = exact.rounded_to_milli().to_string().into();
            }
        }
    }
}

/// Rounds the `resources` of a container, pod spec or claim spec.
pub fn round_requirements(parent: &mut Value) {
    if let Some(resources) = set::some(parent, "resources") {
        round(resources, &["limits", "requests"]);
    }
}

pub fn round_pod_spec(spec: &mut Value) {
    round(spec, &["overhead"]);
    round_requirements(spec);
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        set::items(spec, list).for_each(round_requirements);
    }
    set::items(spec, "volumes")
        .filter_map(|volume| volume.pointer_mut("/ephemeral/volumeClaimTemplate/spec"))
        .for_each(round_requirements);
}

/// Rounds a new or changed pod template of a DaemonSet or StatefulSet.
///
/// A stored template may have finer amounts. Rounding it would make a new revision and replace the pods.
pub fn round_changed_template(new: &mut Value, old: &Value) {
    if new["spec"]["template"] != old["spec"]["template"]
        && let Some(spec) = new.pointer_mut("/spec/template/spec")
    {
        round_pod_spec(spec);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::Kind;
    use crate::apps::{DaemonSet, StatefulSet};

    #[test]
    fn unchanged_stored_templates_are_not_rounded() {
        for kind in [&DaemonSet as &dyn Kind, &StatefulSet] {
            let mut stored = json!({"spec": {"template": {"spec": {"overhead": {"cpu": "500u"}}}}});
            kind.set_defaults(&mut stored);
            let mut new = stored.clone();
            kind.prepare_update(&mut new, &stored);
            assert_eq!(new["spec"]["template"]["spec"]["overhead"]["cpu"], "500u");
            new["spec"]["template"]["spec"]["hostname"] = "a".into();
            kind.prepare_update(&mut new, &stored);
            assert_eq!(new["spec"]["template"]["spec"]["overhead"]["cpu"], "1m");
        }
    }
}
