//! Fields of configuration files that are not implemented.

use serde_json::Value;

use super::{Refused, Setting};

/// Returns a warning for each of `fields` that `document` sets. Null and empty values count as unset; `false` and `0` do not.
///
/// # Errors
/// The document sets a refused field.
pub fn check_fields(document: &Value, fields: &[Setting]) -> Result<Vec<String>, Refused> {
    let check = |field: &Setting| {
        let value = field.name.split('.').fold(document, |value, key| &value[key]);
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match text.as_str() {
            "" | "null" | "[]" | "{}" => None,
            text => field.check(field.name, text).transpose(),
        }
    };
    fields.iter().filter_map(check).collect()
}

/// Logs the warnings of [`check_fields`].
///
/// # Errors
/// The document sets a refused field.
pub fn warn_fields(document: &Value, fields: &[Setting]) -> Result<(), Refused> {
    check_fields(document, fields).map(|warnings| super::log(&warnings))
}

/// A section for the end of `--help` that lists `fields` of the file format `kind`.
pub fn describe_fields(kind: &str, fields: &[Setting]) -> String {
    let lines = fields
        .iter()
        .map(|field| format!("  {}\n          {}\n", field.name, field.help()));
    format!(
        "{kind} fields that are not implemented:\n{}",
        lines.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::settings::valued;

    const FIELDS: &[Setting] = &[
        valued("cache.enabled", "always on").harmless(&["true"]),
        valued("allowed", "not enforced").refused(),
    ];

    #[test]
    fn false_counts_as_set() {
        let warnings = check_fields(&json!({"cache": {"enabled": false}}), FIELDS);
        assert_eq!(warnings.unwrap(), ["cache.enabled has no effect here: always on"]);
    }

    #[test]
    fn accepts_absent_empty_and_harmless_values() {
        for document in [json!({}), json!({"cache": {"enabled": true}, "allowed": []})] {
            assert_eq!(check_fields(&document, FIELDS), Ok(vec![]));
        }
    }

    #[test]
    fn refused_field_is_an_error() {
        let error = check_fields(&json!({"allowed": ["a"]}), FIELDS).unwrap_err();
        assert_eq!(error.to_string(), "allowed is not supported: not enforced");
    }
}
