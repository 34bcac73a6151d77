//! The compiled patterns of all expressions in the process, bounded in bytes.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use super::search::{Compiled, States};

const CACHE_BYTES_MAX: usize = 32 * 1024 * 1024;

static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(|| Mutex::new(Cache::new(CACHE_BYTES_MAX)));

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub source: Arc<str>,
    /// The text is ASCII. Repeated Unicode classes compile to megabytes, so such text gets a smaller program.
    pub is_ascii: bool,
    /// The program can find where a match starts.
    pub locates: bool,
}

struct Entry {
    compiled: Arc<Compiled>,
    states: States,
    bytes: usize,
}

struct Cache {
    entries: HashMap<Key, Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Cache {
    fn new(bytes_max: usize) -> Self {
        Self {
            entries: HashMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    fn put(&mut self, key: &Key, compiled: &Arc<Compiled>, states: States) {
        let bytes = size_of::<(Key, Entry)>() + key.source.len() + compiled.bytes() + states.bytes();
        if bytes > self.bytes_max {
            return;
        }
        let entry = Entry {
            compiled: compiled.clone(),
            states,
            bytes,
        };
        let replaced = self.entries.insert(key.clone(), entry);
        self.bytes = self.bytes + bytes - replaced.map_or(0, |entry| entry.bytes);
        if self.bytes <= self.bytes_max {
            return;
        }
        // Eviction follows the arbitrary order of the map. By age, a loop over too many patterns would never find one.
        self.entries.retain(|other, entry| {
            let is_kept = other == key || self.bytes <= self.bytes_max / 4 * 3;
            self.bytes -= if is_kept { 0 } else { entry.bytes };
            is_kept
        });
    }
}

fn lock() -> MutexGuard<'static, Cache> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A compiled pattern. The caller takes its DFA states until it calls [`put`]; a concurrent search builds its own.
pub(super) fn get(key: &Key) -> Option<(Arc<Compiled>, States)> {
    let mut cache = lock();
    let entry = cache.entries.get_mut(key)?;
    Some((entry.compiled.clone(), std::mem::take(&mut entry.states)))
}

pub(super) fn put(key: &Key, compiled: &Arc<Compiled>, states: States) {
    lock().put(key, compiled, states);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Budget;

    #[test]
    fn evicts_to_stay_within_its_bytes() {
        let mut cache = Cache::new(200_000);
        for count in 1..100 {
            let key = Key {
                source: format!("a{{{count}}}").into(),
                is_ascii: true,
                locates: false,
            };
            let compiled = Arc::new(Compiled::new(&key, &mut Budget::new(0)).unwrap());
            cache.put(&key, &compiled, States::default());
            cache.put(&key, &compiled, States::default());
            assert!(cache.entries.contains_key(&key));
            assert_eq!(
                cache.bytes,
                cache.entries.values().map(|entry| entry.bytes).sum::<usize>()
            );
            assert!(cache.bytes <= 200_000);
        }
        assert!((2..99).contains(&cache.entries.len()));
    }
}
