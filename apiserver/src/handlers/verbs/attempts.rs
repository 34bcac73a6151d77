//! Keeps a request's object for a write that may have to be repeated.

use keelson_machinery::{Status, Value};

/// Retries are rare, and an object's text takes a small part of the memory of a copy.
pub(super) struct Attempts {
    first: Option<Value>,
    text: Vec<u8>,
}

impl Attempts {
    pub(super) fn new(object: Value) -> Result<Self, Status> {
        Ok(Self {
            text: serde_json::to_vec(&object).map_err(internal)?,
            first: Some(object),
        })
    }

    /// The object for the next attempt.
    pub(super) fn object(&mut self) -> Result<Value, Status> {
        match self.first.take() {
            Some(object) => Ok(object),
            None => serde_json::from_slice(&self.text).map_err(internal),
        }
    }
}

fn internal(error: serde_json::Error) -> Status {
    Status::internal(error.to_string())
}
