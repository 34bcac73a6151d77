//! Validation shared by kinds with a selector and a pod template.

use keelson_machinery::labels::Selector;
use keelson_machinery::{Cursor, FieldErrors, Value};

use crate::{check, pod};

/// `selector`: there, valid, and not empty.
pub fn selector(e: &mut FieldErrors, c: &Cursor, kind: &str) {
    if c.is_absent() {
        e.required(c.path(), "");
        return;
    }
    check::label_selector(e, c);
    if check::selects_everything(c) {
        let detail = format!("empty selector is invalid for {kind}");
        check::invalid(e, c, detail);
    }
}

/// The template, whose labels the selector must match and whose pods restart always.
pub fn template(e: &mut FieldErrors, spec: &Cursor, old: Option<&Value>, kind: &str) {
    let (selector, template) = (spec.child("selector"), spec.child("template"));
    let labels = template.child("metadata").child("labels");
    match Selector::from_label_selector(selector.value()) {
        Err(_) => check::invalid(e, &selector, "invalid label selector"),
        Ok(parsed) if !parsed.matches(labels.value()) => {
            check::invalid(e, &labels, "`selector` does not match template `labels`");
        }
        Ok(_) => {}
    }
    if !is_skipped(spec, old) {
        pod::validate_template(e, &template);
        super::replicas::always_running(e, &template, kind);
    }
}

/// An unreadable selector hides the template's errors, unless the stored one is unreadable too and may excuse it.
pub(super) fn is_skipped(spec: &Cursor, old: Option<&Value>) -> bool {
    let is_readable = |spec: &Value| Selector::from_label_selector(&spec["selector"]).is_ok();
    !is_readable(spec.value()) && old.is_none_or(|old| is_readable(&old["spec"]))
}

/// `apps/v1` never lets a selector change.
pub fn immutable_selector(e: &mut FieldErrors, new: &Cursor, old: &Cursor) {
    check::immutable_option(e, &new.child("selector"), &old.child("selector"));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unreadable_selector_hides_the_template_unless_it_is_stored() {
        use crate::apps::{Deployment, ReplicaSet, StatefulSet};
        use crate::testing::{create, update};

        let with = |containers: Value| {
            json!({"metadata": {"name": "a", "namespace": "d"}, "spec": {
        "selector": {"matchLabels": {"a b": "c"}}, "template": {"spec": {"containers": containers}}}})
        };
        let (empty, sound) = (with(json!([])), with(json!([{"name": "c", "image": "i"}])));
        let names_template =
            |errors: Vec<String>| errors.iter().any(|error| error.starts_with("spec.template"));
        for kind in [&Deployment as &dyn crate::Kind, &ReplicaSet, &StatefulSet] {
            let refused = create(kind, empty.clone());
            assert!(!refused.is_empty() && !names_template(refused));
            assert!(names_template(update(kind, empty.clone(), sound.clone())));
            let mut readable = sound.clone();
            readable["spec"]["selector"] = json!({"matchLabels": {"a": "c"}});
            let refused = update(kind, empty.clone(), readable);
            assert!(!refused.is_empty() && !names_template(refused));
        }
    }
}
