//! Keeps one object that a program cannot handle from stopping the work on the others.

use std::panic::{AssertUnwindSafe, catch_unwind};

use kube::api::ObjectMeta;

use crate::store::Key;
use crate::watcher::AnyObject;

/// Runs `work`, which handles one object. If it panics, this logs the object's name and returns `None`.
///
/// What `work` has changed until then stays, so it should compute first and change shared state last.
pub fn on_panic<T>(name: impl FnOnce() -> String, work: impl FnOnce() -> T) -> Option<T> {
    let outcome = catch_unwind(AssertUnwindSafe(work)).ok();
    if outcome.is_none() {
        tracing::error!(object = name(), "set aside an object that caused a panic");
    }
    outcome
}

/// Stands in a watch's events for a version of an object that cannot be decoded.
pub(crate) struct Undecodable {
    /// Only the fields that identify the object.
    pub(crate) metadata: ObjectMeta,
    pub(crate) error: serde_json::Error,
}

impl AnyObject for Undecodable {
    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }
}

impl Undecodable {
    pub(crate) fn of(object: &dyn AnyObject) -> Option<&Self> {
        (object as &dyn std::any::Any).downcast_ref()
    }

    pub(crate) fn key(&self) -> Key {
        Key::from_metadata(&self.metadata)
    }
}
