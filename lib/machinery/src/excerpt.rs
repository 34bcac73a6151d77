//! Cuts a path, key or name that a report repeats for each of its findings.
//!
//! One long key with many findings below it would otherwise cost the product of the two, in time and in memory.
//!
//! ```
//! use keelson_machinery::excerpt;
//! let key = "k".repeat(1 << 20);
//! assert!(excerpt::of(format_args!("spec.{key}.name")).ends_with("kkk..."));
//! assert_eq!(excerpt::of("spec.name"), "spec.name");
//! ```

use std::fmt::{self, Write as _};

/// The most bytes of a text that are shown.
pub const BYTES_MAX: usize = 1024;
const ELLIPSIS: &str = "...";

/// The text, or its first [`BYTES_MAX`] bytes and `...`. What is left out is neither copied nor formatted.
pub fn of(text: impl fmt::Display) -> String {
    let mut start = Start(String::new());
    if write!(start, "{text}").is_err() {
        start.0.push_str(ELLIPSIS);
    }
    start.0
}

/// Fails when it is full, which ends the formatting.
struct Start(String);

impl fmt::Write for Start {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = text.floor_char_boundary(BYTES_MAX - self.0.len());
        self.0.push_str(&text[..end]);
        if end < text.len() { Err(fmt::Error) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_only_beyond_the_limit_and_between_characters() {
        let full = "a".repeat(BYTES_MAX);
        assert_eq!(of(&full), full);
        assert_eq!(of(format_args!("{full}b")), format!("{full}..."));
        assert_eq!(of(format_args!("{}é", &full[1..])), format!("{}...", &full[1..]));
    }

    #[test]
    fn does_not_format_what_is_left_out() {
        let rest = fmt::from_fn(|_| panic!("the rest is formatted"));
        let long = "a".repeat(BYTES_MAX + 1);
        assert!(of(format_args!("{long}{rest}")).ends_with(ELLIPSIS));
    }
}
