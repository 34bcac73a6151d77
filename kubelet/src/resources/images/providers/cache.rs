//! A bounded cache of credential provider responses. When it is full, the entry that expires first is dropped. Pure.

use crate::resources::images::keyring::Credential;
use crate::settings::limits;
use jiff::Timestamp;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;

/// How far an answer key_types (`cacheKeyType`).
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub enum CacheKeyType {
    Image,
    Registry,
    Global,
}

impl CacheKeyType {
    /// The part of the repository's name that counts.
    fn of(self, repository: &str) -> &str {
        match self {
            CacheKeyType::Image => repository,
            CacheKeyType::Registry => repository.split('/').next().unwrap_or_default(),
            CacheKeyType::Global => "",
        }
    }
}

/// The cache key: the relevant part of the image name, and the identity.
type Key = (String, String);

struct Entry {
    until: Timestamp,
    credentials: Arc<Vec<Credential>>,
}

/// The answers of one provider.
#[derive(Default)]
pub struct Cache(HashMap<Key, Entry>);

impl Cache {
    /// The cached credentials for a repository; `identity` is empty if they do not depend on a service account.
    pub fn get(&self, repository: &str, identity: &str, now: Timestamp) -> Option<Arc<Vec<Credential>>> {
        let key_types = [CacheKeyType::Image, CacheKeyType::Registry, CacheKeyType::Global];
        key_types.into_iter().find_map(|key_type| {
            let kept = self
                .0
                .get(&(key_type.of(repository).to_owned(), identity.to_owned()))?;
            (now < kept.until).then(|| kept.credentials.clone())
        })
    }

    pub fn put(
        &mut self,
        key_type: CacheKeyType,
        repository: &str,
        identity: &str,
        credentials: Arc<Vec<Credential>>,
        now: Timestamp,
        until: Timestamp,
    ) {
        self.0.retain(|_, kept| now < kept.until);
        if self.0.len() >= limits::CREDENTIALS_CACHED_MAX {
            let first = self.0.iter().min_by_key(|(_, kept)| kept.until);
            if let Some(key) = first.map(|(key, _)| key.clone()) {
                self.0.remove(&key);
            }
        }
        let key = (key_type.of(repository).to_owned(), identity.to_owned());
        self.0.insert(key, Entry { until, credentials });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn cache_honours_key_type_and_duration() {
        for (key_type, expected) in [
            (CacheKeyType::Image, [true, false, false]),
            (CacheKeyType::Registry, [true, true, false]),
            (CacheKeyType::Global, [true, true, true]),
        ] {
            let mut cache = Cache::default();
            cache.put(key_type, "r.io/a", "me", Arc::default(), at(0), at(10));
            let known = ["r.io/a", "r.io/b", "x.io/a"].map(|image| cache.get(image, "me", at(9)).is_some());
            assert_eq!(known, expected, "{key_type:?}");
            assert!(cache.get("r.io/a", "", at(9)).is_none());
            assert!(cache.get("r.io/a", "me", at(10)).is_none());
        }
    }

    #[test]
    fn full_cache_drops_the_earliest_expiry() {
        let mut cache = Cache::default();
        let most = i64::try_from(limits::CREDENTIALS_CACHED_MAX).unwrap();
        for n in 0..=most {
            let (image, until) = (format!("r.io/{n}"), at(1000 + n));
            cache.put(CacheKeyType::Image, &image, "", Arc::default(), at(0), until);
        }
        assert_eq!(cache.0.len(), limits::CREDENTIALS_CACHED_MAX);
        assert!(cache.get("r.io/0", "", at(0)).is_none() && cache.get("r.io/1", "", at(0)).is_some());
        cache.put(
            CacheKeyType::Image,
            "r.io/new",
            "",
            Arc::default(),
            at(5000),
            at(6000),
        );
        assert_eq!(cache.0.len(), 1, "what has ended is forgotten");
    }
}
