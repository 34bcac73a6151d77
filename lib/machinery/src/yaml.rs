//! YAML as kubectl reads it: YAML 1.1 scalars, merge keys, and keys converted to strings.
//!
//! Input is UTF-8, or UTF-16 with a byte order mark, with any line ending. Of duplicate keys the last wins.

mod compose;
mod events;
mod scalar;
mod typed;

use serde::de::DeserializeOwned;
use serde_json::Value;

use compose::Composer;

/// Why a document cannot be read. The texts are upstream's where it has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is not YAML.
    #[error("yaml: {}{problem}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
    Syntax { line: Option<u64>, problem: String },
    /// The document exceeds a limit, or has a bad alias, tag or key.
    #[error("yaml: {0}")]
    Content(String),
    /// An infinite number or NaN, which JSON cannot hold.
    #[error("json: unsupported value: {0}")]
    NotFinite(&'static str),
    /// A value does not fit the requested type.
    #[error("{path}{}{problem}", if path.is_empty() { "" } else { ": " })]
    Field { path: String, problem: String },
}

/// A key that one mapping has more than once. A long key or path is cut to an [excerpt](crate::excerpt).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: key {key:?} already set in map")]
pub struct DuplicateKey {
    pub line: u64,
    pub key: String,
    /// The key with its parents: `spec.ports[0].name`.
    pub path: String,
}

/// Reads the first document; empty input is null.
pub fn document(bytes: &[u8]) -> Result<Value, Error> {
    document_with_duplicates(bytes).map(|(value, _)| value)
}

/// Reads the first document and reports up to 100 duplicate keys.
pub fn document_with_duplicates(bytes: &[u8]) -> Result<(Value, Vec<DuplicateKey>), Error> {
    let mut composer = Composer::new(bytes);
    match composer.next_document() {
        Ok(value) => Ok((value.unwrap_or_default(), composer.duplicates)),
        // Some JSON is not YAML 1.1: escaped surrogate pairs, very long keys.
        Err(error @ Error::Syntax { .. }) => {
            Ok((serde_json::from_slice(bytes).map_err(|_| error)?, Vec::new()))
        }
        Err(error) => Err(error),
    }
}

/// Reads every document of a stream, skipping empty ones.
pub fn documents(bytes: &[u8]) -> Result<Vec<Value>, Error> {
    let mut composer = Composer::new(bytes);
    let all = std::iter::from_fn(|| composer.next_document().transpose());
    let read: Result<_, _> = all.filter(|document| document != &Ok(Value::Null)).collect();
    read.or_else(|error| Ok(vec![serde_json::from_slice(bytes).map_err(|_| error)?]))
}

/// Reads the first non-empty document of a configuration file; an empty file reads as `{}`.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let first = documents(bytes)?.into_iter().next();
    from_value(first.unwrap_or_else(|| Value::Object(serde_json::Map::new())))
}

/// [`from_slice`] for text.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    from_slice(text.as_bytes())
}

/// Converts a document to a type. A null field counts as absent, and a string field accepts numbers and booleans.
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(typed::Lenient(value))
}

/// [`document`] with the error as text.
pub fn to_value(bytes: &[u8]) -> Result<Value, String> {
    document(bytes).map_err(|error| error.to_string())
}

/// [`documents`] with the error as text.
pub fn to_values(bytes: &[u8]) -> Result<Vec<Value>, String> {
    documents(bytes).map_err(|error| error.to_string())
}

/// [`document_with_duplicates`] with each duplicate as `duplicate field "path"`.
pub fn to_value_noting_duplicates(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    let (value, duplicates) = document_with_duplicates(bytes).map_err(|error| error.to_string())?;
    let texts = duplicates
        .iter()
        .map(|key| format!("duplicate field {:?}", key.path));
    Ok((value, texts.collect()))
}

/// The duplicate keys of a readable document: `line 9: key "foo" already set in map`.
pub fn repeated_keys(bytes: &[u8]) -> Vec<String> {
    let (_, duplicates) = document_with_duplicates(bytes).unwrap_or_default();
    duplicates.iter().map(ToString::to_string).collect()
}

/// Writes a value with sorted keys, quoting the strings that YAML 1.1 would read as another type.
pub fn to_string(value: &Value) -> String {
    // Scripts read the keys in a kubeconfig with grep, so long values stay on their key's line.
    let options = serde_saphyr::ser_options! { indent_step: 2, compact_list_indent: true,
    folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(value, options).expect("a JSON value has a YAML form")
}

#[cfg(test)]
mod tests;
