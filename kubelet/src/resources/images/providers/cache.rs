//! A bounded cache of credential provider responses. A namespace whose share is full has its responses not cached.

use crate::resources::images::keyring::Credential;
use crate::resources::shares::{Owner, Share, Shares};
use crate::settings::pools;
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
    _share: Share,
}

/// The answers of one provider.
pub struct Cache(HashMap<Key, Entry>, Shares);

impl Default for Cache {
    fn default() -> Self {
        Self(HashMap::new(), Shares::new(pools::CACHED_CREDENTIALS))
    }
}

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
        namespace: &str,
        key_type: CacheKeyType,
        repository: &str,
        identity: &str,
        credentials: Arc<Vec<Credential>>,
        now: Timestamp,
        until: Timestamp,
    ) {
        self.0.retain(|_, kept| now < kept.until);
        let key = (key_type.of(repository).to_owned(), identity.to_owned());
        if let Ok(share) = self.1.take(Owner::namespace(namespace), 1) {
            self.0.insert(
                key,
                Entry {
                    until,
                    credentials,
                    _share: share,
                },
            );
        }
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
            cache.put("n", key_type, "r.io/a", "me", Arc::default(), at(0), at(10));
            let known = ["r.io/a", "r.io/b", "x.io/a"].map(|image| cache.get(image, "me", at(9)).is_some());
            assert_eq!(known, expected, "{key_type:?}");
            assert!(cache.get("r.io/a", "", at(9)).is_none());
            assert!(cache.get("r.io/a", "me", at(10)).is_none());
        }
    }

    #[test]
    fn one_namespace_cannot_fill_the_cache_and_expired_entries_make_room() {
        let mut cache = Cache::default();
        let mut is_cached = |namespace, image: &str, now| {
            cache.put(
                namespace,
                CacheKeyType::Image,
                image,
                "",
                Arc::default(),
                at(now),
                at(now + 10),
            );
            cache.get(image, "", at(now)).is_some()
        };
        assert_eq!(
            (0..1100)
                .filter(|n| is_cached("a", &format!("r.io/{n}"), 0))
                .count(),
            512
        );
        assert!(is_cached("b", "r.io/b", 0));
        assert!(is_cached("a", "r.io/a", 10));
    }
}
