//! Normalizes and matches request paths.

use std::borrow::Cow;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::expression::Expression;

pub const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";

pub(crate) fn is_below_challenges(path: &[u8]) -> bool {
    path.starts_with(ACME_CHALLENGES.as_bytes())
}

/// Whether the path names one token of an ACME challenge.
pub(crate) fn is_challenge(path: &[u8]) -> bool {
    let token = path.strip_prefix(ACME_CHALLENGES.as_bytes()).unwrap_or_default();
    !token.is_empty()
        && token
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
}

/// Decodes escapes and merges slashes, so that no other spelling of a path avoids its rule.
///
/// Returns `None` for a path with a `.` or `..` segment, because backends disagree about what it names.
pub fn normalize(path: &str) -> Option<Cow<'_, [u8]>> {
    let mut path: Cow<[u8]> = percent_decode_str(path).into();
    if path.windows(2).any(|pair| pair == b"//") {
        path.to_mut().dedup_by(|a, b| (*a, *b) == (b'/', b'/'));
    }
    is_unambiguous(&path).then_some(path)
}

pub fn is_unambiguous(path: &[u8]) -> bool {
    // Some servers also end a segment at a backslash or semicolon.
    let mut segments = path.split(|byte| matches!(byte, b'/' | b'\\' | b';'));
    path.starts_with(b"/") && !path.contains(&0) && !segments.any(|segment| matches!(segment, b"." | b".."))
}

#[derive(Clone, Debug)]
pub enum Matcher {
    Exact(Vec<u8>),
    /// Whole segments; stored without a trailing slash.
    Prefix(Vec<u8>),
    Regex(Arc<Expression>),
    /// A default backend.
    Any,
}

impl Matcher {
    pub fn exact(path: &str) -> Self {
        Self::Exact(percent_decode_str(path).collect())
    }

    pub fn prefix(path: &str) -> Self {
        Self::Prefix(percent_decode_str(path.trim_end_matches('/')).collect())
    }

    /// An upper bound of the steps that `matches` takes beyond comparing text.
    pub fn cost(&self, path: &[u8]) -> usize {
        match self {
            Self::Regex(regex) => regex.cost(path),
            _ => 0,
        }
    }

    pub fn matches(&self, path: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => matches!(path.strip_prefix(&prefix[..]), Some([] | [b'/', ..])),
            Self::Regex(regex) => regex.is_match(path),
            Self::Any => true,
        }
    }

    /// The greater value wins: exact paths, then longer ones. Equal values mean the same rule.
    pub fn precedence(&self) -> (u8, usize, &[u8]) {
        match self {
            Self::Exact(exact) => (2, 0, exact),
            Self::Prefix(prefix) => (1, prefix.len(), prefix),
            Self::Regex(regex) => (1, regex.text.len(), regex.text.as_bytes()),
            Self::Any => (0, 0, &[]),
        }
    }

    /// The path of the rule. It is empty for the root and for an expression.
    pub fn literal(&self) -> &[u8] {
        match self {
            Self::Exact(text) | Self::Prefix(text) => text,
            Self::Regex(_) | Self::Any => &[],
        }
    }

    /// What the groups of an expression capture from `path`.
    pub fn groups<'a>(&self, path: &'a [u8]) -> Vec<&'a [u8]> {
        match self {
            Self::Regex(regex) => regex.groups(path),
            _ => Vec::new(),
        }
    }
}
