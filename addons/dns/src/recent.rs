//! Keeps a fact about the host for a moment, so that it follows changes but is not read for every query.

use std::time::Instant;

use crate::limits::HOST_FACTS_AGE_MAX;

#[derive(Default)]
pub(crate) struct Recent<T> {
    value: T,
    read_at: Option<Instant>,
}

impl<T> Recent<T> {
    /// Calls `update` first if the value is too old.
    pub(crate) fn get(&mut self, now: Instant, update: impl FnOnce(&mut T)) -> &T {
        if self
            .read_at
            .is_none_or(|at| now.duration_since(at) >= HOST_FACTS_AGE_MAX)
        {
            update(&mut self.value);
            self.read_at = Some(now);
        }
        &self.value
    }
}
