//! Validation shared by kinds with a selector and a pod template.

use keelson_machinery::labels::Selector;
use keelson_machinery::{Cursor, FieldErrors};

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
pub fn template(e: &mut FieldErrors, spec: &Cursor, kind: &str) {
    let (selector, template) = (spec.child("selector"), spec.child("template"));
    let labels = template.child("metadata").child("labels");
    match Selector::from_label_selector(selector.value()) {
        Err(_) => check::invalid(e, &selector, "invalid label selector"),
        Ok(parsed) if !parsed.matches(labels.value()) => {
            check::invalid(e, &labels, "`selector` does not match template `labels`");
        }
        Ok(_) => {}
    }
    pod::validate_template(e, &template);
    super::replicas::always_running(e, &template, kind);
}

/// `apps/v1` never lets a selector change.
pub fn immutable_selector(e: &mut FieldErrors, new: &Cursor, old: &Cursor) {
    check::immutable_option(e, &new.child("selector"), &old.child("selector"));
}
