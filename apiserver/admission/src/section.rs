//! What a plugin needs to read its section of the `AdmissionConfiguration` file.

use std::path::PathBuf;

use keelson_machinery::yaml;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::value::str_of;

/// An accepted `apiVersion` and `kind`.
pub(crate) type Format = (&'static str, &'static str);

pub(crate) const API_VERSION: &str = "apiserver.config.k8s.io/v1";

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {0}: {1}")]
    Read(PathBuf, std::io::Error),
    #[error(transparent)]
    Syntax(#[from] yaml::Error),
    #[error("expected one YAML document that is a mapping")]
    NotOneMapping,
    #[error("expected apiVersion {} and kind {}", .0.0, .0.1)]
    Format(Format),
    #[error("{field}: {problem}")]
    Invalid { field: String, problem: &'static str },
    #[error("plugin {0}: {1}")]
    Plugin(String, Box<Error>),
    #[error("the {0} admission plugin is enabled but has no configuration")]
    Missing(&'static str),
}

pub(crate) fn require(holds: bool, field: &str, problem: &'static str) -> Result<(), Error> {
    holds.then_some(()).ok_or_else(|| Error::Invalid {
        field: field.to_owned(),
        problem,
    })
}

/// Decodes a document that starts with `apiVersion` and `kind`.
pub(crate) fn versioned<T: DeserializeOwned>(mut document: Value, formats: &[Format]) -> Result<T, Error> {
    let found = (str_of(&document["apiVersion"]), str_of(&document["kind"]));
    if !formats.contains(&found) {
        return Err(Error::Format(formats[0]));
    }
    if let Some(fields) = document.as_object_mut() {
        fields.retain(|name, _| name != "apiVersion" && name != "kind");
    }
    Ok(yaml::from_value(document)?)
}

/// Decodes a section whose settings are under one key.
pub(crate) fn under_key<T: DeserializeOwned>(mut section: Value, key: &str) -> Result<T, Error> {
    require(section[key].is_object(), key, "is required")?;
    Ok(yaml::from_value(section[key].take())?)
}
