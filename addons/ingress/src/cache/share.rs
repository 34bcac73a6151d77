//! One namespace's part of a cache. It holds the oldest objects that fit, so every proxy holds the same ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::ObjectMeta;

use super::kinds::Kind;
use crate::limits::TURNS_PER_ROUND;
use crate::routing::quota::{Exceeded, Overflow};

/// The time of creation and the name.
type Rank = (Option<Timestamp>, String);

pub struct Share<K> {
    /// By name, with their sizes.
    objects: BTreeMap<String, (Arc<K>, usize)>,
    by_age: BTreeSet<Rank>,
    bytes: usize,
    bytes_max: usize,
    omitted: Option<Omitted<K>>,
    /// Objects that were left out may fit now. Only a new list can tell.
    pub is_outdated: bool,
}

/// What is known about the objects that do not fit. Only their identities are kept.
struct Omitted<K> {
    oldest: Arc<K>,
    newest: BTreeMap<Rank, Arc<K>>,
    restricts_access: bool,
}

fn rank<K: Kind>(object: &K) -> Rank {
    (object.creation_timestamp().map(|time| time.0), object.name_any())
}

fn identity<K: Kind>(object: &K) -> Arc<K> {
    let mut identity = K::default();
    *identity.meta_mut() = ObjectMeta {
        namespace: object.namespace(),
        name: Some(object.name_any()),
        uid: object.uid(),
        creation_timestamp: object.creation_timestamp(),
        ..ObjectMeta::default()
    };
    Arc::new(identity)
}

impl<K: Kind> Share<K> {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            objects: BTreeMap::new(),
            by_age: BTreeSet::new(),
            bytes: 0,
            bytes_max,
            omitted: None,
            is_outdated: false,
        }
    }

    pub fn get(&self, name: &str) -> Option<&Arc<K>> {
        self.objects.get(name).map(|(object, _)| object)
    }

    pub fn objects(&self) -> impl Iterator<Item = &Arc<K>> {
        self.objects.values().map(|(object, _)| object)
    }

    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.omitted.is_none()
    }

    pub fn exceeded(&self) -> Option<Exceeded> {
        self.omitted
            .as_ref()
            .map(|_| Exceeded::new(self.bytes_max, K::UNIT))
    }

    pub fn overflow(&self) -> Option<Overflow<K>> {
        let omitted = self.omitted.as_ref()?;
        Some(Overflow {
            exceeded: self.exceeded()?,
            oldest: omitted.oldest.clone(),
            newest: omitted.newest.values().cloned().collect(),
            restricts_access: omitted.restricts_access,
        })
    }

    /// Adds or replaces an object. Returns false if the share is as it was.
    pub fn apply(&mut self, object: Arc<K>) -> bool {
        let (rank, before) = (rank(object.as_ref()), self.bytes);
        let was_held = self.remove(&rank.1).is_some();
        let limit = self
            .omitted
            .as_ref()
            .map(|omitted| self::rank(omitted.oldest.as_ref()));
        let changed = if limit.as_ref().is_some_and(|limit| rank >= *limit) {
            self.is_outdated |= limit.as_ref() == Some(&rank);
            self.omit(&object) || was_held
        } else {
            let bytes = object.bytes();
            self.bytes += bytes;
            self.objects.insert(rank.1.clone(), (object, bytes));
            self.by_age.insert(rank);
            true
        };
        self.is_outdated |= self.bytes < before && self.omitted.is_some();
        self.evict();
        changed
    }

    /// Returns false if the share is as it was.
    pub fn delete(&mut self, object: &K) -> bool {
        let was_held = self.remove(&object.name_any()).is_some();
        self.is_outdated |= self.omitted.is_some();
        let newest = self.omitted.as_mut().map(|omitted| &mut omitted.newest);
        newest.is_some_and(|newest| newest.remove(&rank(object)).is_some()) || was_held
    }

    pub fn resize(&mut self, bytes_max: usize) {
        self.is_outdated |= bytes_max > self.bytes_max && self.omitted.is_some();
        self.bytes_max = bytes_max;
        self.evict();
    }

    fn remove(&mut self, name: &str) -> Option<Arc<K>> {
        let (object, bytes) = self.objects.remove(name)?;
        self.by_age.remove(&rank(object.as_ref()));
        self.bytes -= bytes;
        Some(object)
    }

    fn evict(&mut self) {
        while self.bytes > self.bytes_max
            && let Some((_, name)) = self.by_age.last().cloned()
            && let Some(object) = self.remove(&name)
        {
            self.omit(&object);
        }
    }

    /// Returns whether that adds to what is known.
    fn omit(&mut self, object: &K) -> bool {
        let omitted = self.omitted.get_or_insert_with(|| Omitted {
            oldest: identity(object),
            newest: BTreeMap::new(),
            restricts_access: false,
        });
        if rank(object) < rank(omitted.oldest.as_ref()) {
            omitted.oldest = identity(object);
        }
        let is_restriction = !omitted.restricts_access && object.restricts_access();
        omitted.restricts_access |= is_restriction;
        let is_new = omitted.newest.insert(rank(object), identity(object)).is_none();
        if omitted.newest.len() > TURNS_PER_ROUND {
            omitted.newest.pop_first();
        }
        is_restriction || is_new && omitted.newest.contains_key(&rank(object))
    }
}
