//! Limits what one namespace's objects may cost, so that it cannot slow down or crowd out another.

use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the namespace would exceed its limit of {limit} {unit}")]
pub struct Exceeded {
    limit: usize,
    unit: &'static str,
}

impl Exceeded {
    pub fn new(limit: usize, unit: &'static str) -> Self {
        Self { limit, unit }
    }
}

/// The objects of one kind that a namespace has in memory, ordered by name.
#[derive(Default)]
pub struct Held<K> {
    pub objects: Vec<Arc<K>>,
    pub overflow: Option<Overflow<K>>,
}

impl<K: kube::Resource> Held<K> {
    pub fn get(&self, name: &str) -> Option<&K> {
        let position = self
            .objects
            .binary_search_by_key(&Some(name), |object| object.meta().name.as_deref());
        Some(&self.objects[position.ok()?])
    }
}

/// Stands for the objects that are not in memory. Its own objects have only an identity.
#[derive(PartialEq)]
pub struct Overflow<K> {
    pub exceeded: Exceeded,
    pub oldest: Arc<K>,
    pub newest: Vec<Arc<K>>,
    pub restricts_access: bool,
}

pub fn check(amount: usize, limit: usize, unit: &'static str) -> Result<(), Exceeded> {
    if amount <= limit {
        Ok(())
    } else {
        Err(Exceeded { limit, unit })
    }
}
