//! The fields that a selector may name in every kind.

use keelson_machinery::{Value, meta};

use crate::column::Name;

/// `metadata.name`, and `metadata.namespace` of namespaced kinds.
pub(crate) fn metadata_fields(obj: &Value, namespaced: bool) -> Vec<(Name, String)> {
    let mut fields = vec![("metadata.name".into(), meta::name(obj).to_owned())];
    if namespaced {
        fields.push(("metadata.namespace".into(), meta::namespace(obj).to_owned()));
    }
    fields
}

/// The field a selector may ask for, or upstream's refusal: kinds with fields of their own answer shorter.
pub(crate) fn convert_field_label(names: &[Name], label: &str) -> Result<Name, String> {
    match label {
        "metadata.name" => Ok("metadata.name".into()),
        "metadata.namespace" => Ok("metadata.namespace".into()),
        _ if names.is_empty() => Err(format!(
            "{label:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
        )),
        _ => names
            .iter()
            .find(|name| *name == label)
            .cloned()
            .ok_or_else(|| format!("field label not supported: {label}")),
    }
}
