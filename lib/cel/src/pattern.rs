//! Regular expressions with Go's syntax and meaning, run by the `regex` crate.

mod cache;
mod parse_work;
mod search;
mod translate;

use std::sync::OnceLock;

use regex::{Regex, RegexBuilder};

pub(crate) use search::{Search, check};
use translate::translate;

/// The size limit of a compiled pattern. It fits a Unicode class repeated as often as Go allows.
const COMPILED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A syntax error, in Go's words.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {problem}: `{fragment}`")]
pub struct PatternError {
    problem: &'static str,
    fragment: String,
}

impl PatternError {
    fn new(problem: &'static str, fragment: &str) -> Self {
        Self {
            problem,
            fragment: fragment.to_owned(),
        }
    }
}

/// Compiles a pattern in Go's syntax.
///
/// # Errors
/// The pattern is invalid or too large.
pub fn go_regex(pattern: &str) -> Result<Regex, regex::Error> {
    build(pattern, false, COMPILED_BYTES_MAX)
}

fn build(pattern: &str, ascii_only: bool, bytes_max: usize) -> Result<Regex, regex::Error> {
    let compile = |source: &str| RegexBuilder::new(source).size_limit(bytes_max).build();
    match translate(pattern, ascii_only) {
        Ok(translated) => compile(&translated),
        // Stored CRDs and policies may use syntax that only the `regex` crate accepts.
        Err(error) => compile(pattern).map_err(|_| regex::Error::Syntax(error.to_string())),
    }
}

/// A pattern that is compiled on first use, since a large CRD has hundreds and uses few.
#[derive(Debug)]
pub struct Pattern {
    source: String,
    /// Repeated Unicode classes compile to megabytes, so ASCII input gets a smaller program.
    for_ascii: OnceLock<Result<Regex, regex::Error>>,
    for_unicode: OnceLock<Result<Regex, regex::Error>>,
}

impl Pattern {
    pub fn new(source: &str) -> Self {
        Self {
            source: source.to_owned(),
            for_ascii: OnceLock::new(),
            for_unicode: OnceLock::new(),
        }
    }

    /// Checks the syntax without compiling.
    ///
    /// # Errors
    /// The first syntax error.
    pub fn validate(source: &str) -> Result<(), PatternError> {
        let parsed = regex_syntax::ast::parse::Parser::new().parse(&translate(source, true)?);
        parsed
            .map(drop)
            .map_err(|_| PatternError::new("expression nests too deeply", source))
    }

    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// # Errors
    /// The pattern is invalid or too large.
    pub fn is_match(&self, text: &str) -> Result<bool, &regex::Error> {
        let slot = if text.is_ascii() {
            &self.for_ascii
        } else {
            &self.for_unicode
        };
        let compiled = slot.get_or_init(|| build(&self.source, text.is_ascii(), COMPILED_BYTES_MAX));
        compiled.as_ref().map(|regex| regex.is_match(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_unicode_classes() {
        let pattern = Pattern::new(r"^[\p{L}\p{N}]{1,256}$");
        assert_eq!(
            ["abc", "a-c", "äß1"].map(|text| pattern.is_match(text).unwrap()),
            [true, false, true]
        );
    }

    #[test]
    fn stored_patterns_outside_go_syntax_still_match() {
        let error = Pattern::validate(r"\u00e9").unwrap_err();
        assert_eq!(
            error.to_string(),
            r"error parsing regexp: invalid escape sequence: `\u`"
        );
        assert_eq!(Pattern::new(r"\u00e9").is_match("é"), Ok(true));
    }

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, fits, other) in [
            (r"^\w+$", "a_1", "ü"),
            (r"^[\w-.]+$", "a-b.c", "a/b"),
            (r"^[\s-x]+$", " -x", "a"),
            (r"^[^\d]$", "a", "1"),
            (r"^[\w]{0,1000}$", "abc", "-"),
            (r"^{\S*}$", "{x}", "x"),
            (r"^a{2}$", "aa", "a{2}"),
            (r"^[^[]+$", "a", "["),
            (r"^[[:alpha:]]+$", "ab", "1"),
            (r"^[[:]+$", "[:", "a"),
            (r"^[]a&&b]+$", "]a&b", "c"),
            (r"^\x{41}\p{L}\.$", "AB.", "AB"),
            (r"^\Qv1.0\E$", "v1.0", "v1x0"),
            (r"^\<[a-z]+\>$", "<b>", "b"),
            (r"^[+--]\101\p{^L}$", ",A1", ",Aé"),
            (r"a\b", "aé", "ab"),
        ] {
            let compiled = go_regex(pattern).unwrap();
            assert!(compiled.is_match(fits), "{pattern} {fits}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }
}
