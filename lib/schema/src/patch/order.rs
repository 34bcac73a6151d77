//! The order of a merged list: the patch's items in the patch's order, the others where the server had them.

use std::collections::{BTreeSet, HashMap};

use serde_json::Value;

/// What identifies an item: its merge key, or the item itself if `key` is empty.
pub(super) fn identity<'a>(item: &'a Value, key: &str) -> &'a Value {
    if key.is_empty() { item } else { &item[key] }
}

/// The first position of each identity in a list.
#[derive(Clone)]
pub(super) struct Positions<'a> {
    key: &'a str,
    first: HashMap<Value, usize>,
}

impl<'a> Positions<'a> {
    pub fn new<'v>(list: impl IntoIterator<Item = &'v Value>, key: &'a str) -> Self {
        let mut first = HashMap::new();
        for (at, item) in list.into_iter().enumerate() {
            first.entry(identity(item, key).clone()).or_insert(at);
        }
        Self { key, first }
    }

    pub fn of(&self, item: &Value) -> Option<usize> {
        self.first.get(identity(item, self.key)).copied()
    }

    pub fn insert(&mut self, item: &Value, at: usize) {
        self.first.insert(identity(item, self.key).clone(), at);
    }
}

pub(super) fn arrange(items: Vec<Value>, patch: &Positions, server: &Positions) -> Vec<Value> {
    let mut merged = Vec::with_capacity(items.len());
    let (mut patched, mut others): (Vec<_>, Vec<_>) =
        items.into_iter().partition(|item| patch.of(item).is_some());
    patched.sort_by_cached_key(|item| patch.of(item));
    others.sort_by_cached_key(|item| server.of(item).unwrap_or(usize::MAX));
    let mut others = others.into_iter().map(|item| (server.of(&item), item)).peekable();
    for item in patched {
        let position = server.of(&item);
        while let Some((_, other)) = others.next_if(|(other, _)| other.is_some() && *other < position) {
            merged.push(other);
        }
        merged.push(item);
    }
    merged.extend(others.map(|(_, item)| item));
    merged
}

/// Removes the repetitions of each item in turn, and fills each gap with the list's last item.
pub(super) fn swap_remove_duplicates(mut items: Vec<Value>) -> Vec<Value> {
    let positions = Positions::new(&items, "");
    let mut ids = Vec::from_iter(items.iter().map(|item| positions.of(item)));
    let mut places = BTreeSet::from_iter(ids.iter().copied().zip(0..));
    let mut at = 0;
    while let Some(&id) = ids.get(at) {
        at += 1;
        while let Some(&(_, gap)) = places.range((id, at)..=(id, usize::MAX)).next() {
            places.remove(&(id, gap));
            items.swap_remove(gap);
            ids.swap_remove(gap);
            if let Some(&moved) = ids.get(gap) {
                places.remove(&(moved, ids.len()));
                places.insert((moved, gap));
            }
        }
    }
    items
}
