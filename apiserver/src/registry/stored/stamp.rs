//! Marks a stored object as having its kind's current defaults, so that its readers need not parse it.
//!
//! The stamp is a checksum of the kind's row in `defaults.tsv` and the object, written after the JSON as 32 spaces and
//! tabs. Every JSON decoder skips it, and every other writer drops it. It stops matching when the row or the object
//! changes.
//!
//! Earlier releases use a hash of their sources in place of the row. That of 0.4.0 counts for the kinds at revision 1,
//! whose defaults have not changed since.

#[cfg(test)]
mod golden;

use std::collections::HashMap;
use std::sync::LazyLock;

const BITS: usize = 32;
const SOURCES_OF_0_4_0: &str = "e9ba148ba5af74de";
const TABLE: &str = include_str!("defaults.tsv");

/// The rows by their first column, the name of the kind's definition.
static ROWS: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let rows = TABLE
        .lines()
        .filter_map(|row| Some((row.split_once('\t')?.0, row)));
    rows.collect()
});

/// The version of a kind's defaults. A kind without one is neither stamped nor trusted.
pub(super) fn version(definition: &str) -> Option<&'static str> {
    ROWS.get(definition).copied()
}

fn revision(row: &str) -> Option<u32> {
    row.split('\t').nth(1)?.parse().ok()
}

fn stamp(version: &str, json: &[u8]) -> [u8; BITS] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(version.as_bytes());
    hasher.update(json);
    let checksum = hasher.finalize();
    std::array::from_fn(|bit| b" \t"[(checksum >> bit & 1) as usize])
}

pub(super) fn append(json: &[u8], version: &str) -> Vec<u8> {
    [json, &stamp(version, json)].concat()
}

/// The JSON without any stamp, and whether it had this version's.
pub(super) fn split<'a>(stored: &'a [u8], version: Option<&str>) -> (&'a [u8], bool) {
    let json = stored.trim_ascii_end();
    let found = &stored[json.len()..];
    let is_of = |version: &str| found == stamp(version, json);
    let is_current = |row: &str| is_of(row) || revision(row) == Some(1) && is_of(SOURCES_OF_0_4_0);
    (json, found.len() == BITS && version.is_some_and(is_current))
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: &[u8] = br#"{"a":1}"#;

    #[test]
    fn stamp_matches_only_the_same_object_and_version() {
        let (stamped, own) = (append(JSON, "1"), Some("1"));
        assert_eq!(split(&stamped, own), (JSON, true));
        assert_eq!(split(&stamped, Some("2")), (JSON, false));
        assert_eq!(split(&stamped, None), (JSON, false));
        assert_eq!(split(JSON, own), (JSON, false));
        assert_eq!(split(&stamped[..stamped.len() - 1], own), (JSON, false));
        assert!(!split(&[br#"{"a":2}"#, &stamped[JSON.len()..]].concat(), own).1);
        assert!(!split(b"", own).1);
    }

    #[test]
    fn stamp_of_0_4_0_counts_only_for_kinds_with_its_defaults() {
        // From the recorded backup of that release.
        let stamped = concat!(
            r#"{"kind":"ServiceAccount","apiVersion":"v1","metadata":{"name":"default","namespace":"default","#,
            r#""uid":"e0e74b7b-a5b8-427f-a664-d9e71250d67a","creationTimestamp":"2027-01-01T08:28:49Z"}}"#,
            "   \t \t\t\t  \t  \t\t\t \t\t\t\t\t\t\t\t\t\t\t\t\t  ",
        );
        let counts = |kind| split(stamped.as_bytes(), version(kind)).1;
        assert!(counts("io.k8s.api.core.v1.ServiceAccount"));
        assert!(!counts("io.k8s.api.policy.v1.PodDisruptionBudget"));
        assert!(!counts("unknown"));
    }

    #[test]
    fn stamps_of_other_sources_and_of_a_kind_do_not_match_each_other() {
        let source_hash = "0123456789abcdef";
        let pod = version("io.k8s.api.core.v1.Pod").unwrap();
        assert_eq!(split(&append(JSON, source_hash), Some(pod)), (JSON, false));
        assert_eq!(split(&append(JSON, pod), Some(source_hash)), (JSON, false));
    }
}
