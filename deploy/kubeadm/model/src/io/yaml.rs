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
pub fn only_document(bytes: &[u8], kind: &str) -> anyhow::Result<Value> {
    let [document] = <[Value; 1]>::try_from(keelson_machinery::yaml::documents(bytes)?)
        .map_err(|all| anyhow!("it must hold one {kind}, but has {} documents", all.len()))?;
    if let Some(repeated) = keelson_machinery::yaml::repeated_keys(bytes).first() {
        bail!("{repeated}");
    }
    ensure!(document.is_object(), "it must hold a {kind}");
    Ok(document)
}

/// Splits at the markers, which YAML allows nowhere else at the start of a line. Returns each document that is not
/// empty, from its first line with content, and the number of that line.
pub fn split(text: &str) -> Vec<(usize, String)> {
    let (mut parts, mut is_open) = (Vec::new(), false);
    for (index, line) in text.split_inclusive('\n').enumerate() {
        // Files that were joined may each have had a byte order mark.
        let line = line.trim_start_matches('\u{feff}');
        let mut markers = ["---", "..."]
            .iter()
            .filter_map(|marker| line.strip_prefix(marker));
        let after_marker = markers.find(|rest| rest.is_empty() || rest.starts_with(char::is_whitespace));
        is_open &= after_marker.is_none();
        let content = after_marker.unwrap_or(line).trim();
        if !is_open && !content.is_empty() && !content.starts_with(['#', '%']) {
            is_open = true;
            parts.push((index + 1, String::new()));
        }
        if let Some((_, part)) = parts.last_mut().filter(|_| is_open) {
            part.push_str(line);
        }
    }
    parts
}
