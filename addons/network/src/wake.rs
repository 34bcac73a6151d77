//! Wakes a reconcile loop when a cached object changes in a field that was not trimmed away, and for its slow pass.

use std::sync::Arc;
use std::time::Duration;

use keelson_client::{Event, Informer, Object};
use tokio::sync::Notify;

/// The longest time between two passes of a loop. The kernel and the file system do not report every change.
pub const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(300);

pub fn on_change<K: Object + PartialEq>(informer: &Informer<K>, changed: &Arc<Notify>) {
    let changed = changed.clone();
    informer.on(move |event| {
        if let Event::Modified { old, new } = event {
            let mut old = K::clone(old);
            old.meta_mut()
                .resource_version
                .clone_from(&new.meta().resource_version);
            if old == **new {
                return;
            }
        }
        changed.notify_one();
    });
}
