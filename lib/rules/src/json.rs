//! Reads optional JSON fields.

use serde_json::Value;

/// The items of an array; none if the value is absent or not an array.
pub(crate) fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// The string, or "" if the value is absent or not a string.
pub(crate) fn str_of(value: &Value) -> &str {
    value.as_str().unwrap_or("")
}
