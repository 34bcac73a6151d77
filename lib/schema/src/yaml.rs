//! The YAML reader of `keelson-machinery`, with a shortcut for request bodies that are JSON.

pub use keelson_machinery::yaml::*;
use serde_json::Value;

use crate::decode;

/// Reads one document, with `duplicate field "path"` for each duplicate key.
///
/// # Errors
/// The parser's text.
pub fn to_value_noting_duplicates(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    // Most clients apply JSON, whose own parser is much faster.
    if bytes.starts_with(b"{")
        && let Ok((mut value, duplicates)) = decode::untyped_noting_duplicates(bytes)
    {
        decode::whole_floats_to_integers(&mut value);
        return Ok((value, duplicates));
    }
    keelson_machinery::yaml::to_value_noting_duplicates(bytes)
}
