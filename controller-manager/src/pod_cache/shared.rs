//! Interning: equal values share one allocation.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, RandomState};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use serde::Serialize;

/// The fewest lookups between two sweeps of a table.
const SWEEP_INTERVAL_MIN: usize = 256;

static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Values by a [`hash`] that the caller computes, because k8s-openapi's types do not implement `Hash`.
///
/// A sweep removes the values that nothing else holds. The next one follows after as many lookups as there are values
/// left, so a table at most doubles in between, and a lookup takes constant amortized time.
pub struct Table<T>(Mutex<Entries<T>>);

struct Entries<T> {
    values: HashMap<u64, Arc<T>, BuildHasherDefault<DefaultHasher>>,
    lookups_until_sweep: usize,
}

impl<T> Table<T> {
    pub const fn new() -> Self {
        Self(Mutex::new(Entries {
            values: HashMap::with_hasher(BuildHasherDefault::new()),
            lookups_until_sweep: SWEEP_INTERVAL_MIN,
        }))
    }

    /// The value stored for `hash`, if `is_equal` accepts it.
    pub fn find(&self, hash: u64, is_equal: impl FnOnce(&T) -> bool) -> Option<Arc<T>> {
        let mut entries = self.0.lock();
        entries.count_lookup();
        entries.values.get(&hash).filter(|known| is_equal(known)).cloned()
    }

    /// Stores a value that `find` did not return. After a hash collision, the earlier value is no longer shared.
    pub fn insert(&self, hash: u64, value: T) -> Arc<T> {
        let value = Arc::new(value);
        self.0.lock().values.insert(hash, value.clone());
        value
    }
}

impl<T: PartialEq> Table<T> {
    pub fn share(&self, hash: u64, value: T) -> Arc<T> {
        self.find(hash, |known| *known == value)
            .unwrap_or_else(|| self.insert(hash, value))
    }
}

impl<T> Entries<T> {
    fn count_lookup(&mut self) {
        self.lookups_until_sweep -= 1;
        if self.lookups_until_sweep == 0 {
            self.values.retain(|_, value| Arc::strong_count(value) > 1);
            self.lookups_until_sweep = self.values.len().max(SWEEP_INTERVAL_MIN);
            self.values.shrink_to(2 * self.lookups_until_sweep);
        }
    }
}

pub fn hash(key: impl Hash) -> u64 {
    HASHER.hash_one(key)
}

pub fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("API types have only string keys")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_equal_values_only() {
        let table = Table::new();
        let first = table.share(1, 1);
        assert!(Arc::ptr_eq(&first, &table.share(1, 1)));
        assert_eq!(*table.share(2, 2), 2);
    }

    #[test]
    fn does_not_share_values_with_colliding_hashes() {
        let table = Table::new();
        let other = table.share(1, 2);
        assert_eq!((*table.share(1, 1), *other), (1, 2));
    }

    #[test]
    fn removes_unused_values_and_keeps_used_ones() {
        let table = Table::new();
        let held: Vec<_> = (0..1000).map(|number| table.share(number, number)).collect();
        for number in 1000..20_000 {
            table.share(number, number);
            assert!(table.0.lock().values.len() <= 2 * held.len());
        }
        assert!(
            held.iter()
                .all(|value| Arc::ptr_eq(value, &table.share(**value, **value)))
        );
        drop(held);
        for _ in 0..1000 {
            table.share(0, 0);
        }
        assert_eq!(table.0.lock().values.len(), 1);
    }
}
