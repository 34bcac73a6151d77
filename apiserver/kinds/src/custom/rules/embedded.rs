//! Validates the type and metadata of an `x-kubernetes-embedded-resource` value.

use keelson_machinery::{Cursor, FieldErrors, Path, excerpt, names};

use crate::{check, metadata};

pub fn validate(e: &mut FieldErrors, resource: &Cursor) {
    let (version, kind) = (resource.child("apiVersion"), resource.child("kind"));
    for field in [&version, &kind] {
        match field.value().as_str() {
            None if field.is_absent() => e.required(field.path(), ""),
            None => check::invalid(e, field, "must be a string"),
            Some("") => check::invalid(e, field, "must not be empty"),
            Some(_) => {}
        }
    }
    if version.str().matches('/').count() > 1 {
        check::invalid_str(
            e,
            &version,
            format!("unexpected GroupVersion string: {}", version.str()),
        );
    }
    validate_kind(e, &kind);
    let meta = resource.child("metadata");
    let mut found = FieldErrors::default();
    metadata::validate_at(
        &mut found,
        &Cursor::at(meta.value(), Path::new("")),
        Some(!meta.child("namespace").is_zero()),
        metadata::path_segment_name,
    );
    // An embedded resource is often a template, which needs no name.
    let has_name = !meta.child("name").is_zero();
    found.0.retain(|error| has_name || error.field != ".name");
    // The paths are completed only now, because long ones are cut and then look alike.
    for error in &mut found.0 {
        error.field = excerpt::of(format_args!("{}{}", meta.path(), error.field));
    }
    e.extend(found);
}

/// Checks the spelling of a kind, if one is given.
pub fn validate_kind(e: &mut FieldErrors, kind: &Cursor) {
    let problems = names::is_dns1035_label(&kind.str().to_lowercase()).join(",");
    if !kind.str().is_empty() && !problems.is_empty() {
        check::invalid_str(
            e,
            kind,
            format!("may have mixed case, but should otherwise match: {problems}"),
        );
    }
}
