//! A bounded cache of credential provider responses. When it is full, the entry that expires first is dropped. Pure.

use crate::resources::images::keyring::Credential;
use crate::settings::limits;
use jiff::Timestamp;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;

/// How far an answer reaches (`cacheKeyType`).
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub enum Reach {
    Image,
    Registry,
    Global,
}

impl Reach {
    /// The part of the repository's name that counts.
    fn of(self, repository: &str) -> &str {
        match self {
            Reach::Image => repository,
            Reach::Registry => repository.split('/').next().unwrap_or_default(),
            Reach::Global => "",
        }
    }
}

/// The cache key: the relevant part of the image name, and the identity.
type Key = (String, String);

struct Kept {
    until: Timestamp,
    credentials: Arc<Vec<Credential>>,
}

/// The answers of one provider.
#[derive(Default)]
pub struct Cache(HashMap<Key, Kept>);

impl Cache {
    /// The cached credentials for a repository; `who` is empty if they do not depend on a service account.
    pub fn get(&self, repository: &str, who: &str, now: Timestamp) -> Option<Arc<Vec<Credential>>> {
        let reaches = [Reach::Image, Reach::Registry, Reach::Global];
        reaches.into_iter().find_map(|reach| {
            let kept = self.0.get(&(reach.of(repository).to_owned(), who.to_owned()))?;
            (now < kept.until).then(|| kept.credentials.clone())
        })
    }

    pub fn put(
        &mut self,
        reach: Reach,
        repository: &str,
        who: &str,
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
        let key = (reach.of(repository).to_owned(), who.to_owned());
        self.0.insert(key, Kept { until, credentials });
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
        for (reach, expected) in [
            (Reach::Image, [true, false, false]),
            (Reach::Registry, [true, true, false]),
            (Reach::Global, [true, true, true]),
        ] {
            let mut cache = Cache::default();
            cache.put(reach, "r.io/a", "me", Arc::default(), at(0), at(10));
            let known = ["r.io/a", "r.io/b", "x.io/a"].map(|image| cache.get(image, "me", at(9)).is_some());
            assert_eq!(known, expected, "{reach:?}");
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
            cache.put(Reach::Image, &image, "", Arc::default(), at(0), until);
        }
        assert_eq!(cache.0.len(), limits::CREDENTIALS_CACHED_MAX);
        assert!(cache.get("r.io/0", "", at(0)).is_none() && cache.get("r.io/1", "", at(0)).is_some());
        cache.put(Reach::Image, "r.io/new", "", Arc::default(), at(5000), at(6000));
        assert_eq!(cache.0.len(), 1, "what has ended is forgotten");
    }
}
