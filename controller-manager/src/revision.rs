//! Names derived from hashes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const NAME_BYTES_MAX: usize = 253;
/// Letters upstream uses for generated names: no vowels, nothing that looks like another.
const SAFE: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// A short name for `data`. The collision count changes it.
///
/// The number is FNV-1a (32 bits), written in decimal with each digit replaced, as upstream's SafeEncodeString does.
pub fn hash_name(data: &[u8], collisions: Option<i32>) -> String {
    let mut hash = fnv(0x811c_9dc5, data);
    if let Some(collisions) = collisions {
        hash = fnv(hash, &collisions.to_le_bytes());
    }
    hash.to_string()
        .bytes()
        .map(|byte| char::from(SAFE[usize::from(byte) % SAFE.len()]))
        .collect()
}

/// The name of an owner's ReplicaSet or ControllerRevision. The owner's name is cut, so that the hash fits.
pub(crate) fn object_name(owner: &ObjectMeta, hash: &str) -> String {
    let name = owner.name.as_deref().unwrap_or_default();
    let prefix = name.get(..NAME_BYTES_MAX - 1 - hash.len()).unwrap_or(name);
    // A dash must not follow a dot.
    format!("{}-{hash}", prefix.trim_end_matches('.'))
}

fn fnv(start: u32, data: &[u8]) -> u32 {
    data.iter().fold(start, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_change_with_collisions() {
        assert_eq!(fnv(0x811c_9dc5, b"a"), 0xe40c_292c);
        let name = hash_name(b"{}", None);
        assert_eq!(name, hash_name(b"{}", None));
        assert_ne!(name, hash_name(b"{}", Some(1)));
        assert!(name.bytes().all(|b| SAFE.contains(&b)));
    }
}
