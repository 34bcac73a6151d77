//! The state of the cluster that decisions read, and what they have reserved in it.

pub mod cluster;
pub(crate) mod details;
pub mod devices;
pub mod objects;
pub mod observed;
pub mod reservation;
pub mod unbound_claims;

/// Sets or removes an entry, and returns whether that changed the map.
fn set<K, V>(map: &mut std::collections::HashMap<K, V>, key: K, value: Option<V>) -> bool
where
    K: std::hash::Hash + Eq,
    V: PartialEq,
{
    match value {
        Some(value) => {
            let same = map.get(&key) == Some(&value);
            map.insert(key, value);
            !same
        }
        None => map.remove(&key).is_some(),
    }
}
