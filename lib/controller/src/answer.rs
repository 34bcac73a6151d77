//! The parts of API responses that the runtime reads.

use serde::Deserialize;

/// An object, or whatever else a write is answered with.
#[derive(Deserialize)]
pub(crate) struct Answer {
    #[serde(default)]
    pub(crate) kind: String,
    #[serde(default)]
    pub(crate) metadata: Meta,
}

/// Who an object is.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Meta {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) deletion_timestamp: Option<String>,
}

impl Meta {
    /// Versions are numbers that grow within a resource (KEP-5504).
    pub(crate) fn version(&self) -> Option<u64> {
        self.resource_version.parse().ok()
    }
}

/// A list of objects of one kind.
#[derive(Deserialize)]
pub(crate) struct Answers {
    /// `null` where a server written in Go found none.
    #[serde(default)]
    pub(crate) items: Option<Vec<Answer>>,
}
