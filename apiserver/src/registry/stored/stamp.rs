//! Marks a stored object as having this build's defaults, so that its readers need not parse it.
//!
//! The stamp is a checksum of the build's defaulting code and the object, written after the JSON as 32 spaces and tabs.
//! Every JSON decoder skips it, and every other writer drops it. It stops matching when the code or the object changes.

const BITS: usize = 32;
const FINGERPRINT: &str = env!("KEELSON_DEFAULTS");

fn stamp(fingerprint: &str, json: &[u8]) -> [u8; BITS] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(fingerprint.as_bytes());
    hasher.update(json);
    let checksum = hasher.finalize();
    std::array::from_fn(|bit| b" \t"[(checksum >> bit & 1) as usize])
}

pub(super) fn append(json: &[u8]) -> Vec<u8> {
    [json, &stamp(FINGERPRINT, json)].concat()
}

/// The JSON without any build's stamp, and whether it had this build's.
pub(super) fn split(stored: &[u8]) -> (&[u8], bool) {
    let json = stored.trim_ascii_end();
    let found = &stored[json.len()..];
    (json, found.len() == BITS && found == stamp(FINGERPRINT, json))
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &[u8] = br#"{"a":1}"#;

    #[test]
    fn stamp_matches_only_the_same_object_and_build() {
        let stamped = append(JSON);
        assert_eq!(split(&stamped), (JSON, true));
        assert_eq!(split(JSON), (JSON, false));
        assert_eq!(split(&stamped[..stamped.len() - 1]), (JSON, false));
        assert_eq!(
            split(&[JSON, &stamp("another build", JSON)].concat()),
            (JSON, false)
        );
        assert!(!split(&[br#"{"a":2}"#, &stamped[JSON.len()..]].concat()).1);
        assert!(!split(b"").1);
    }
}
