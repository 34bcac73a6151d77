//! YAML output for files and ConfigMaps.

use serde::Serialize;

pub use keelson_machinery::yaml::from_str as parse;

/// Serializes one document.
pub fn render(value: &impl Serialize) -> String {
    keelson_machinery::yaml::to_string(&serde_json::json!(value))
}

/// Serializes a stream of documents.
pub fn render_all(documents: &[serde_json::Value]) -> String {
    documents.iter().map(render).collect::<Vec<_>>().join("---\n")
}
