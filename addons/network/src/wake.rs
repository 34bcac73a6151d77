//! Wakes a reconcile loop when a cached object changes in a field that was not trimmed away.

use std::sync::Arc;

use keelson_client::{Event, Informer, Object};
use tokio::sync::Notify;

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
