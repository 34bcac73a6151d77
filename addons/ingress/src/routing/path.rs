//! Normalizes, matches and rewrites request paths.

use std::borrow::Cow;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

use super::expression::Expression;

/// The characters that RFC 3986 does not allow in a path.
#[rustfmt::skip]
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'[').add(b'\\').add(b']').add(b'^')
    .add(b'`').add(b'{').add(b'|').add(b'}');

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

fn is_unambiguous(path: &[u8]) -> bool {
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

    /// Expands `target` with the groups captured from `path`. Returns `None` if the result has a dot segment.
    pub fn rewrite(&self, path: &[u8], target: &str) -> Option<String> {
        let mut result = Vec::new();
        match self {
            Self::Regex(regex) => {
                let groups = regex.groups(path);
                let append = |group: usize, result: &mut Vec<u8>| {
                    result.extend(groups.get(group - 1).copied().unwrap_or_default())
                };
                regex_automata::util::interpolate::bytes(target.as_bytes(), append, |_| None, &mut result);
            }
            Self::Exact(_) | Self::Prefix(_) => result.extend(target.as_bytes()),
            Self::Any => result.extend(path),
        }
        if !result.starts_with(b"/") {
            result.insert(0, b'/');
        }
        is_unambiguous(&result).then(|| percent_encode(&result, ESCAPED).to_string())
    }
}
