//! Decodes pods without decoding a recent spec again. Most events of a pod change only its status.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::marker::PhantomData;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Covers the events of a pod's start. After a restore, an older generation can come again with another spec.
const LIFETIME: Duration = Duration::from_secs(20);

/// What a program has made of the specs that it decoded last, by UID and generation.
pub struct RecentSpecs<T> {
    capacity: usize,
    entries: Mutex<Entries<T>>,
}

/// The hash of a UID, and a generation.
type Key = (u64, i64);

struct Entries<T> {
    specs: BTreeMap<Key, T>,
    /// When each was decoded, oldest first.
    ages: VecDeque<(Instant, Key)>,
}

impl<T> Entries<T> {
    fn prune(&mut self, capacity: usize, now: Instant) {
        while let Some((decoded, key)) = self.ages.front()
            && (self.ages.len() > capacity || now >= *decoded + LIFETIME)
        {
            self.specs.remove(key);
            self.ages.pop_front();
        }
    }
}

impl<T: Clone> RecentSpecs<T> {
    /// Remembers at most `capacity` specs.
    pub const fn new(capacity: usize) -> Self {
        Self {
            capacity,
            entries: Mutex::new(Entries {
                specs: BTreeMap::new(),
                ages: VecDeque::new(),
            }),
        }
    }

    /// The spec of this generation of the pod. A binding sets the node name without a new generation.
    pub fn find(&self, pod: &ObjectMeta, now: Instant) -> Option<T> {
        let (key, mut entries) = (key(pod)?, self.entries.lock());
        entries.prune(self.capacity, now);
        entries.specs.get(&key).cloned()
    }

    /// Remembers a spec that was decoded whole.
    pub fn insert(&self, pod: &ObjectMeta, spec: T, decoded: Instant) {
        let Some(key) = key(pod) else { return };
        let mut entries = self.entries.lock();
        entries.specs.insert(key, spec);
        entries.ages.push_back((decoded, key));
        entries.prune(self.capacity, decoded);
    }
}

/// API servers before Kubernetes 1.33 do not count a pod's generations.
fn key(pod: &ObjectMeta) -> Option<Key> {
    Some((
        BuildHasherDefault::<DefaultHasher>::new().hash_one(pod.uid.as_ref()?),
        pod.generation.filter(|generation| *generation > 0)?,
    ))
}

/// Decodes a pod. If `find` knows its spec, returns that beside a pod whose spec has only the fields of the outline `O`.
pub fn decode_pod<'de, O: Deserialize<'de> + Into<PodSpec>, T, D: Deserializer<'de>>(
    deserializer: D,
    find: &dyn Fn(&ObjectMeta) -> Option<T>,
) -> Result<(Pod, Option<T>), D::Error> {
    let visitor = PodVisitor(find, PhantomData::<O>);
    deserializer.deserialize_struct("Pod", &["metadata", "spec", "status"], visitor)
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum Field {
    Metadata,
    Spec,
    Status,
    #[serde(other)]
    Other,
}

struct PodVisitor<'a, O, T>(&'a dyn Fn(&ObjectMeta) -> Option<T>, PhantomData<O>);

impl<'de, O: Deserialize<'de> + Into<PodSpec>, T> Visitor<'de> for PodVisitor<'_, O, T> {
    type Value = (Pod, Option<T>);

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a Pod")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let (mut pod, mut known) = (Pod::default(), None);
        while let Some(field) = fields.next_key()? {
            match field {
                Field::Metadata => pod.metadata = fields.next_value::<Option<_>>()?.unwrap_or_default(),
                Field::Spec => {
                    known = self.0(&pod.metadata);
                    pod.spec = match known {
                        Some(_) => fields.next_value::<Option<O>>()?.map(O::into),
                        None => fields.next_value()?,
                    };
                }
                Field::Status => pod.status = fields.next_value()?,
                Field::Other => _ = fields.next_value::<IgnoredAny>()?,
            }
        }
        Ok((pod, known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_only_the_same_generation_of_the_same_pod_and_only_briefly() {
        let pod = |uid: &str, generation| ObjectMeta {
            uid: Some(uid.to_owned()),
            generation,
            ..ObjectMeta::default()
        };
        let (recent, now) = (RecentSpecs::new(1), Instant::now());
        recent.insert(&pod("b", Some(1)), "displaced", now);
        recent.insert(&pod("a", Some(1)), "spec", now);
        recent.insert(&pod("uncounted", None), "other", now);
        assert_eq!(recent.find(&pod("a", Some(1)), now), Some("spec"));
        for other in [pod("a", Some(2)), pod("b", Some(1)), pod("uncounted", None)] {
            assert_eq!(recent.find(&other, now), None, "{other:?}");
        }
        assert_eq!(recent.find(&pod("a", Some(1)), now + LIFETIME), None);
        assert!(recent.entries.lock().specs.is_empty());
    }
}
