//! Regular expressions with Go's syntax and meaning, run by the `regex` crate.

mod alphabet;
mod cache;
mod parse_work;
mod search;
mod translate;

use std::sync::{Arc, OnceLock};

use regex::{Regex, RegexBuilder};

pub(crate) use search::{Search, check};
use translate::translate;

use crate::budget::{Budget, EvaluateError};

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
    let compile = |source: &str| RegexBuilder::new(source).size_limit(COMPILED_BYTES_MAX).build();
    match translate(pattern, false) {
        Ok(translated) => compile(&translated),
        // Stored CRDs and policies may use syntax that only the `regex` crate accepts.
        Err(error) => compile(pattern).map_err(|_| regex::Error::Syntax(error.to_string())),
    }
}

/// A pattern that is compiled on first use, since a large CRD has hundreds and uses few.
#[derive(Debug)]
pub struct Pattern {
    source: Arc<str>,
    /// The program of [`Self::is_match`].
    own: OnceLock<Result<Regex, regex::Error>>,
}

impl Pattern {
    pub fn new(source: &str) -> Self {
        Self {
            source: source.into(),
            own: OnceLock::new(),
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

    /// As [`Self::validate`], charged to the current [`crate::Work`].
    ///
    /// # Errors
    /// The first syntax error, or the reason why the work has stopped.
    pub fn validate_charged(source: &str) -> Result<(), EvaluateError> {
        let mut budget = Budget::new(0);
        parse_work::charge_syntax(source, &mut budget)?;
        budget.settle()?;
        Self::validate(source).map_err(|error| EvaluateError::new(error.to_string()))
    }

    pub fn as_str(&self) -> &str {
        &self.source
    }

    /// Searches with a program from the process's bounded cache, and charges the current [`crate::Work`].
    ///
    /// # Errors
    /// The pattern is invalid or too large, or the work has stopped.
    pub fn is_match_charged(&self, text: &str) -> Result<bool, EvaluateError> {
        let mut budget = Budget::new(0);
        budget.settle()?;
        let is_found = Search::new(self.source.clone(), text, false, &mut budget)?.is_match(&mut budget);
        budget.settle()?;
        is_found
    }

    /// Searches with a program that this pattern keeps. Nothing bounds the sum of such programs, so use it only for trusted patterns.
    ///
    /// # Errors
    /// The pattern is invalid or too large.
    pub fn is_match(&self, text: &str) -> Result<bool, &regex::Error> {
        let compiled = self.own.get_or_init(|| go_regex(&self.source));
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
            ["abc", "a-c", "äß1"].map(|text| pattern.is_match_charged(text).unwrap()),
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
        assert_eq!(Pattern::new(r"\u00e9").is_match_charged("é"), Ok(true));
    }

    #[test]
    fn repeated_unicode_class_takes_little_work() {
        let found =
            crate::Work::new(5_000_000).run(|| Pattern::new(r"^\pL{1,1000}$").is_match_charged("été"));
        assert_eq!(found, Ok(true));
    }

    #[test]
    fn smaller_alphabet_changes_no_result() {
        let letters = [
            'a',
            '1',
            '\u{80}',
            'é',
            'É',
            'ß',
            'α',
            '٣',
            '\u{212a}',
            '\u{d7ff}',
            '\u{e000}',
            char::MAX,
        ];
        let many = String::from_iter(('一'..).take(200));
        for source in [
            r"^\pL\PL$",
            r"^é\p{Lu}|\pN$",
            r"(?i)^[k-é]\p{Greek}?$",
            r"^(\p{Ll}|[\x{d7ff}-\x{e000}])\b",
            r"[^\pL\x{10ffff}].",
            r"\u00e9\b\w?",
            &format!(r"^\pL(é|{many})"),
        ] {
            let (pattern, regex) = (Pattern::new(source), go_regex(source).unwrap());
            for text in letters.iter().flat_map(|a| letters.map(|b| format!("{a}{b}"))) {
                assert_eq!(
                    pattern.is_match_charged(&text),
                    Ok(regex.is_match(&text)),
                    "{source} in {text}"
                );
            }
        }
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
