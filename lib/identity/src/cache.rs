//! A bounded cache of authentication and authorization results.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// The SHA-256 of a token or review, so that the cache holds no credentials and keys have a fixed size.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key([u8; 32]);

impl Key {
    pub fn of<'a>(parts: impl IntoIterator<Item = &'a str>) -> Self {
        let mut hash = Sha256::new();
        for part in parts {
            hash.update(part.len().to_le_bytes());
            hash.update(part);
        }
        Self(hash.finalize().into())
    }
}

/// Values with an expiry time each.
pub struct ExpiringCache<V> {
    capacity: usize,
    entries: Mutex<HashMap<Key, (V, Instant)>>,
}

impl<V: Clone> ExpiringCache<V> {
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            entries: Mutex::default(),
        }
    }

    pub fn get(&self, key: &Key, now: Instant) -> Option<V> {
        let entries = self.entries.lock();
        let (value, expires) = entries.get(key)?;
        (now < *expires).then(|| value.clone())
    }

    /// A full cache first drops the half of its entries that expire soonest.
    pub fn insert(&self, key: Key, value: V, expires: Instant) {
        let mut entries = self.entries.lock();
        if entries.len() >= self.capacity.max(1) {
            let mut times: Vec<Instant> = entries.values().map(|(_, expires)| *expires).collect();
            let (_, median, _) = times.select_nth_unstable(entries.len() / 2);
            entries.retain(|_, (_, expires)| expires > median);
        }
        entries.insert(key, (value, expires));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn entries_expire_and_size_is_bounded() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let cache = ExpiringCache::new(8);
        for second in 1..=100 {
            cache.insert(Key::of([second.to_string().as_str()]), second, at(second));
            assert!(cache.entries.lock().len() <= 8);
        }
        assert_eq!(cache.get(&Key::of(["99"]), at(98)), Some(99));
        assert_eq!(cache.get(&Key::of(["99"]), at(99)), None);
        assert_eq!(cache.get(&Key::of(["9", "9"]), at(98)), None);
    }
}
