//! A watch for programs that keep their own form of the objects. Only keys and versions are remembered here.
//!
//! The first list is delivered as it arrives, and ends with `Change::Synced`. A later list is held back until it is
//! complete, because a part of it would show new objects beside the ones that they replaced. Then its differences are
//! delivered, deletions first. [`Changes::next_batch_with`] returns them together.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use futures::StreamExt;
use kube::Api;
use kube::runtime::watcher;

use crate::informer::Object;
use crate::watch_failures::WatchFailures;
use crate::watcher::{Watch, watch};

/// What a watch saw.
#[derive(Debug)]
pub enum Change<K> {
    /// An object is there, new or not.
    Applied(K),
    /// The object of this key is gone.
    Gone(String),
    /// The first list is complete. Comes once.
    Synced,
}

/// The changes of one kind.
pub struct Changes<K> {
    events: Watch<K>,
    key: fn(&K) -> String,
    /// The `version` of each delivered object.
    known: HashMap<String, u64>,
    /// The keys in the list that is being read.
    listed: HashSet<String>,
    /// The new and changed objects of that list, unless it is the first.
    held: Option<Vec<K>>,
    ready: VecDeque<Change<K>>,
    synced: bool,
    failures: WatchFailures,
}

/// Watches one kind; `key` names an object for as long as it exists.
pub fn changes<K: Object>(api: Api<K>, config: watcher::Config, key: fn(&K) -> String) -> Changes<K> {
    Changes {
        events: watch(api, config),
        key,
        known: HashMap::new(),
        held: None,
        listed: HashSet::new(),
        ready: VecDeque::new(),
        synced: false,
        failures: WatchFailures::new(K::kind(&())),
    }
}

/// `namespace/name`, or `/name` without a namespace.
pub fn namespaced_key<K: Object>(object: &K) -> String {
    let meta = object.meta();
    let text = |t: &Option<String>| t.clone().unwrap_or_default();
    format!("{}/{}", text(&meta.namespace), text(&meta.name))
}

impl<K: Object> Changes<K> {
    /// The next change; `None` only when the watch can never go on.
    pub async fn next(&mut self) -> Option<Change<K>> {
        loop {
            if let Some(change) = self.ready.pop_front() {
                return Some(change);
            }
            // A long list may have enlarged the queue.
            self.ready.shrink_to(1);
            match self.events.next().await? {
                Ok(event) => self.take(event),
                Err(error) => self.failures.failed(&error).await,
            }
        }
    }

    /// What `handle` makes of the next change and the object's name. A change on which it panics is logged and left out.
    pub async fn next_with<T>(&mut self, mut handle: impl FnMut(Change<K>, &str) -> T) -> Option<T> {
        loop {
            if let Some(handled) = handle_or_skip(self.next().await?, &mut handle) {
                return Some(handled);
            }
        }
    }

    /// Like [`Self::next_with`], but returns all differences of a later list at once. A program that applies a whole
    /// batch before it acts never acts on a mixture of the old and the new list.
    pub async fn next_batch_with<T>(
        &mut self,
        mut handle: impl FnMut(Change<K>, &str) -> T,
    ) -> Option<Vec<T>> {
        let mut batch = vec![self.next_with(&mut handle).await?];
        batch.extend(
            self.ready
                .drain(..)
                .filter_map(|change| handle_or_skip(change, &mut handle)),
        );
        Some(batch)
    }

    fn take(&mut self, event: watcher::Event<K>) {
        if !matches!(event, watcher::Event::Init) {
            self.failures.succeeded();
        }
        match event {
            watcher::Event::Init => {
                self.listed.clear();
                self.held = (self.synced || !self.known.is_empty()).then(Vec::new);
            }
            watcher::Event::InitApply(object) => {
                let key = (self.key)(&object);
                let is_unchanged = object.meta().resource_version.is_some()
                    && self.known.get(&key) == Some(&version(&object));
                self.listed.insert(key);
                match &mut self.held {
                    _ if is_unchanged => {}
                    Some(held) => held.push(object),
                    None => self.deliver(object),
                }
            }
            watcher::Event::InitDone => {
                let listed = std::mem::take(&mut self.listed);
                let gone = self.known.extract_if(|key, _| !listed.contains(key));
                self.ready.extend(gone.map(|(key, _)| Change::Gone(key)));
                for object in self.held.take().unwrap_or_default() {
                    self.deliver(object);
                }
                if !std::mem::replace(&mut self.synced, true) {
                    self.ready.push_back(Change::Synced);
                }
            }
            watcher::Event::Apply(object) => self.deliver(object),
            watcher::Event::Delete(object) => {
                let key = (self.key)(&object);
                self.known.remove(&key);
                self.ready.push_back(Change::Gone(key));
            }
        }
    }

    fn deliver(&mut self, object: K) {
        self.known.insert((self.key)(&object), version(&object));
        self.ready.push_back(Change::Applied(object));
    }
}

/// A hash of an object's UID and resource version.
fn version<K: Object>(object: &K) -> u64 {
    let (meta, mut hasher) = (object.meta(), DefaultHasher::new());
    (&meta.uid, &meta.resource_version).hash(&mut hasher);
    hasher.finish()
}

/// Returns `None`, and logs the object's name, if `handle` panics.
fn handle_or_skip<K: Object, T>(
    change: Change<K>,
    handle: &mut impl FnMut(Change<K>, &str) -> T,
) -> Option<T> {
    let kind = K::kind(&());
    let name = match &change {
        Change::Applied(object) => format!("{kind} {}", namespaced_key(object)),
        Change::Gone(key) => format!("{kind} {key}"),
        Change::Synced => kind.into_owned(),
    };
    crate::set_aside::on_panic(|| name.clone(), || handle(change, &name))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;
    use crate::watcher::{AnyObject, map_event};

    fn object(name: &str) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.metadata.name = Some(name.to_owned());
        object
    }

    fn changes_of(events: Vec<watcher::Event<ConfigMap>>) -> Changes<ConfigMap> {
        let erase = |event| {
            Ok(map_event(event, |object: ConfigMap| {
                Box::new(object) as Box<dyn AnyObject>
            }))
        };
        Changes {
            events: Watch::of(futures::stream::iter(events).map(erase).boxed()),
            key: namespaced_key::<ConfigMap>,
            known: HashMap::new(),
            held: None,
            listed: HashSet::new(),
            ready: VecDeque::new(),
            synced: false,
            failures: WatchFailures::new("ConfigMap"),
        }
    }

    #[tokio::test]
    async fn leaves_out_a_change_whose_handling_panics() {
        let mut changes = changes_of(["bad", "good"].map(object).map(watcher::Event::Apply).into());
        let handle = |_, name: &str| name.strip_suffix("good").unwrap().to_owned();
        assert_eq!(changes.next_with(handle).await.unwrap(), "ConfigMap /");
    }

    /// The batches for these events: `[` and `]` enclose a list, and `a1` is version 1 of the object `a`.
    async fn batches(events: &str) -> Vec<String> {
        let event = |word: &str| match word {
            "[" => watcher::Event::Init,
            "]" => watcher::Event::InitDone,
            _ => {
                let mut object = object(&word[..1]);
                object.metadata.resource_version = Some(word[1..].to_owned());
                watcher::Event::InitApply(object)
            }
        };
        let describe = |change: Change<ConfigMap>, _: &str| match change {
            Change::Applied(object) => format!("+{}", object.metadata.name.unwrap()),
            Change::Gone(key) => format!("-{}", &key[1..]),
            Change::Synced => "synced".to_owned(),
        };
        let (mut changes, mut batches) = (changes_of(events.split(' ').map(event).collect()), Vec::new());
        while let Some(batch) = changes.next_batch_with(describe).await {
            batches.push(batch.join(" "));
        }
        batches
    }

    #[tokio::test]
    async fn delivers_the_differences_of_a_later_list_together_with_deletions_first() {
        let batches = batches("[ a1 b1 c1 ] [ b1 c2 d1 ] [ b1 c2 d1 ]").await;
        assert_eq!(batches, ["+a", "+b", "+c", "synced", "-a +c +d"]);
    }

    #[tokio::test]
    async fn interrupted_list_leaves_nothing_behind() {
        assert_eq!(batches("[ a1 [ b1 ]").await, ["+a", "-a +b synced"]);
        assert_eq!(batches("[ a1 ] [ a2 b1 [ a2 ]").await, ["+a", "synced", "+a"]);
    }
}
