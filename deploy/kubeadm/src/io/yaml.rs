//! YAML for files and ConfigMaps.

use anyhow::{anyhow, bail, ensure};
use serde::Serialize;
use serde_json::Value;

pub use keelson_machinery::yaml::from_str as parse;

/// Serializes one document.
pub fn render(value: &impl Serialize) -> String {
    keelson_machinery::yaml::to_string(&serde_json::json!(value))
}

/// Serializes a stream of documents.
pub fn render_all(documents: &[Value]) -> String {
    documents.iter().map(render).collect::<Vec<_>>().join("---\n")
}

/// Parses a file that must hold one mapping without repeated keys.
pub(crate) fn only_document(bytes: &[u8], kind: &str) -> anyhow::Result<Value> {
    let [document] = <[Value; 1]>::try_from(keelson_machinery::yaml::documents(bytes)?)
        .map_err(|all| anyhow!("it must hold one {kind}, but has {} documents", all.len()))?;
    if let Some(repeated) = keelson_machinery::yaml::repeated_keys(bytes).first() {
        bail!("{repeated}");
    }
    ensure!(document.is_object(), "it must hold a {kind}");
    Ok(document)
}
