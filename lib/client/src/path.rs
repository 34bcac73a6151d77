//! Escapes names for the paths that we build ourselves. `kube::Api` escapes its arguments, and refuses an escaped name.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b':');

/// Escapes one segment. Names of roles may hold `?` and `#`, and references to objects may hold anything:
/// unescaped, `db?` would name the object `db`.
pub fn path_segment(name: &str) -> Cow<'_, str> {
    utf8_percent_encode(name, ESCAPED).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_separators_only() {
        assert_eq!(path_segment("db-1.a"), "db-1.a");
        assert_eq!(path_segment("db/status?a #%"), "db%2Fstatus%3Fa%20%23%25");
    }
}
