//! A cache that is loaded while the server already serves, and holds changes back until then.

use std::time::Duration;

use keelson_machinery::Status;

use super::{Held, ResourceCache, restart, take_in};
use crate::cache::Entry;
use crate::incomplete;

/// Changes held during a load, and the bytes of their JSON. After more, it starts again.
pub(super) const HELD_MAX: (usize, usize) = (256 * 1024, 1024 * 1024 * 1024);

impl ResourceCache {
    /// Makes the feed load this cache after it has become ready. `prefix` is that of the objects' keys in the store.
    pub(crate) fn defer(&self, prefix: String) {
        self.store_prefix.get_or_init(|| prefix);
        self.loading.send_replace(true);
        self.discard_held();
    }

    /// Whether the cache is empty because it is not loaded yet. Once false, it stays so.
    pub(crate) fn is_loading(&self) -> bool {
        *self.loading.borrow()
    }

    /// While the cache is loading, the prefix below which its objects can be read from the store.
    pub(crate) fn loading_from(&self) -> Option<&str> {
        self.store_prefix
            .get()
            .filter(|_| self.is_loading())
            .map(String::as_str)
    }

    /// Fails with 429 while the cache is loading.
    pub(crate) fn require_loaded(&self) -> Result<(), Status> {
        match self.is_loading() {
            true => Err(incomplete::refusal()),
            false => Ok(()),
        }
    }

    /// Returns once the cache is loaded, or after `timeout`.
    pub(crate) async fn wait_loaded(&self, timeout: Duration) {
        if self.is_loading() {
            let mut loading = self.loading.subscribe();
            let _ = tokio::time::timeout(timeout, loading.wait_for(|loading| !loading)).await;
        }
    }

    /// Prepares a loading cache for a new watch of the store.
    pub(in crate::cache) fn discard_held(&self) {
        self.state.write().held = Some(Held::default());
    }

    /// Drops a change undecoded while the cache is loading, and returns whether it did. No later change may be held yet.
    pub(in crate::cache) fn skip_while_loading(&self, revision: i64) -> bool {
        let mut state = self.state.write();
        let held = state.held.as_mut().filter(|_| self.is_loading());
        held.map(|held| held.lost = revision).is_some()
    }

    /// The earliest revision at which a load can begin, because all later changes are held.
    pub(in crate::cache) fn held_after(&self) -> i64 {
        self.state.read().held.as_ref().map_or(0, |held| held.lost)
    }

    /// Ends the load with entries that were each read at some revision from `first` to `last`, which the feed has reached.
    /// `false`: changes after `first` were lost, so the load must start again.
    pub(in crate::cache) fn finish_loading(&self, entries: Vec<Entry>, first: i64, last: i64) -> bool {
        let mut state = self.state.write();
        let Some(Held { mut changes, .. }) = state.held.take_if(|held| held.lost <= first) else {
            return false;
        };
        restart(&mut state, entries, last);
        // These bring every object to `last`. The states in between never existed, so they make no events.
        let later = changes.split_off(changes.partition_point(|change| change.revision <= last));
        for change in changes {
            state.set(&change.key, change.entry.map(Into::into).as_ref());
        }
        take_in(&mut state, later);
        drop(state);
        self.loading.send_replace(false);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::Progress;
    use crate::cache::resource::Change;
    use crate::storage::Etcd;

    #[tokio::test]
    async fn load_starts_again_after_held_changes_overflow() {
        let cache = ResourceCache::new(true, Progress::start(Etcd::nowhere(), "/progress"));
        cache.defer("/registry/pods/".to_owned());
        let count = i64::try_from(HELD_MAX.0).unwrap();
        let deletion = |revision| Change {
            key: String::new(),
            revision,
            entry: None,
        };
        cache.apply((11..=11 + count).map(deletion).collect());
        assert!(!cache.finish_loading(Vec::new(), 10, 20));
        assert_eq!(cache.check(None).unwrap_err().code, 429);
        assert!(cache.finish_loading(Vec::new(), 11, 20));
        assert_eq!(cache.check(None), Ok(()));
    }
}
