//! Maps informer events to work queue keys.

use std::sync::Arc;

use keelson_client::{Event, Informer, Key, Object};
use keelson_controller::Queue;

use crate::owner::Dependent;

/// Each change of an object queues the object itself, and so does the slow pass.
pub fn on_self<K: Object>(informer: &Informer<K>, queue: &Queue<Key>) {
    on_self_if(informer, queue, |_| true);
}

/// Like [`on_self`], for the objects that `is_relevant` accepts.
pub fn on_self_if<K: Object>(informer: &Informer<K>, queue: &Queue<Key>, is_relevant: fn(&K) -> bool) {
    on_change(informer, queue, move |event| {
        is_relevant(event.object()).then(|| Key::of(event.object().as_ref()))
    });
    on_slow_pass(informer, queue, is_relevant);
}

/// The slow pass queues the objects that `is_relevant` accepts.
pub(crate) fn on_slow_pass<K: Object>(
    informer: &Informer<K>,
    queue: &Queue<Key>,
    is_relevant: fn(&K) -> bool,
) {
    let informer = informer.clone();
    queue.add_source(move || {
        let mut objects = informer.list();
        objects.retain(|object| is_relevant(object));
        keys(&objects)
    });
}

/// Each change queues the keys that `affected` returns.
pub fn on_change<K: Object, Keys: IntoIterator<Item = Key>>(
    informer: &Informer<K>,
    queue: &Queue<Key>,
    affected: impl Fn(&Event<K>) -> Keys + Send + Sync + 'static,
) {
    let queue = queue.clone();
    on_event(informer, move |event| {
        affected(event).into_iter().for_each(|key| queue.add(key))
    });
}

/// Like [`Informer::on`], but an object that was replaced while the watch was broken is deleted and then added.
pub(crate) fn on_event<K: Object>(
    informer: &Informer<K>,
    handler: impl Fn(&Event<K>) + Send + Sync + 'static,
) {
    informer.on(move |event| match event {
        Event::Modified { old, new } if old.meta().uid != new.meta().uid => {
            handler(&Event::Deleted(old.clone()));
            handler(&Event::Added(new.clone()));
        }
        event => handler(event),
    });
}

/// The keys of these objects.
pub fn keys<K: Object>(objects: &[Arc<K>]) -> Vec<Key> {
    objects.iter().map(|object| Key::of(object.as_ref())).collect()
}

/// The object before and after an event.
pub fn before_and_after<K>(event: &Event<K>) -> (Option<&Arc<K>>, Option<&Arc<K>>) {
    match event {
        Event::Added(new) => (None, Some(new)),
        Event::Modified { old, new } => (Some(old), Some(new)),
        Event::Deleted(old) => (Some(old), None),
    }
}

/// Each change of an object queues its controller, if that is of `kind`; a change of controller queues both.
pub fn on_owned<K: Object + Dependent>(informer: &Informer<K>, queue: &Queue<Key>, kind: &'static str) {
    let queue = queue.clone();
    informer.on(move |event| {
        let before = match event {
            Event::Modified { old, .. } => owner_key(old.as_ref(), kind),
            _ => None,
        };
        let after = owner_key(event.object().as_ref(), kind);
        if before != after
            && let Some(key) = before
        {
            queue.add(key);
        }
        if let Some(key) = after {
            queue.add(key);
        }
    });
}

/// The key of an object's controller of a kind.
pub fn owner_key<K: Dependent>(object: &K, kind: &str) -> Option<Key> {
    let meta = object.metadata();
    let owner = object.controller().filter(|owner| owner.kind == kind)?;
    Some(Key::new(
        meta.namespace.as_deref().unwrap_or_default(),
        &owner.name,
    ))
}

/// An object without a controller queues those who may adopt it when it appears, and when it goes or is taken: they
/// may have counted on it.
pub fn on_orphans<K: Object + Dependent>(
    informer: &Informer<K>,
    queue: &Queue<Key>,
    adopters: impl Fn(&K) -> Vec<Key> + Send + Sync + 'static,
) {
    on_change(informer, queue, move |event| match event {
        Event::Modified { old, new } if is_equally_adoptable(old.as_ref(), new.as_ref()) => Vec::new(),
        event => {
            let (before, after) = before_and_after(event);
            let orphans = before
                .into_iter()
                .chain(after)
                .filter(|object| object.controller().is_none());
            orphans.flat_map(|orphan| adopters(orphan)).collect()
        }
    });
}

fn is_equally_adoptable<K: Dependent>(old: &K, new: &K) -> bool {
    old.labels() == new.labels()
        && old.controller() == new.controller()
        && old.metadata().deletion_timestamp == new.metadata().deletion_timestamp
}
