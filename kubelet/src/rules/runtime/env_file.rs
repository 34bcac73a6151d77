//! Parses the files that `fileKeyRef` reads: `NAME='value'` lines, where a quoted value may span lines.

use std::collections::HashMap;

/// The file is malformed. The message never quotes its content, which may be secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid environment variable format at line {0}")]
pub struct SyntaxError(usize);

/// The first value of `key`.
pub fn lookup<'a>(text: &'a str, key: &str) -> Result<Option<&'a str>, SyntaxError> {
    Index::new(text, |name| name == key).get(key)
}

/// The wanted keys of a file, which is parsed once for all of them.
pub(crate) struct Index<'a> {
    values: HashMap<&'a str, &'a str>,
    /// The first malformed line. Keys before it can still be read.
    bad_line: Option<usize>,
}

impl<'a> Index<'a> {
    pub(crate) fn new(text: &'a str, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut index = Self {
            values: HashMap::new(),
            bad_line: None,
        };
        let mut rest = text.trim_start_matches('\u{feff}').trim_start();
        while !rest.is_empty() {
            if rest.starts_with('#') {
                rest = split_line(rest).1.trim_start();
                continue;
            }
            let Some((name, value, after)) = assignment(rest) else {
                index.bad_line = Some(text[..text.len() - rest.len()].matches('\n').count() + 1);
                break;
            };
            if is_wanted(name) {
                index.values.entry(name).or_insert(value);
            }
            rest = after.trim_start();
        }
        index
    }

    pub(crate) fn get(&self, key: &str) -> Result<Option<&'a str>, SyntaxError> {
        match (self.values.get(key), self.bad_line) {
            (None, Some(line)) => Err(SyntaxError(line)),
            (value, _) => Ok(value.copied()),
        }
    }
}

/// The name and value at the start of `text`, and what follows them.
fn assignment(text: &str) -> Option<(&str, &str, &str)> {
    let (name, after) = text
        .split_once('=')
        .filter(|(name, _)| !name.contains(char::is_whitespace))?;
    let Some(quoted) = after.strip_prefix('\'') else {
        let (line, after) = split_line(after);
        return Some((name, line.trim(), after));
    };
    let (value, after) = quoted.split_once('\'')?;
    // Anything but a comment would belong to the value, as in `'it'\''s'`.
    let (rest, after) = split_line(after);
    matches!(rest.trim_start().chars().next(), None | Some('#')).then_some((name, value, after))
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_quoted_and_plain_values() {
        let text = "# note\r\nA='one\nB=inside' # note\n\n  B=two\r\nC=''";
        let values = ["A", "B", "C", "D"].map(|key| lookup(text, key).unwrap());
        assert_eq!(values, [Some("one\nB=inside"), Some("two"), Some(""), None]);
        assert_eq!(lookup("A=1\nB='open", "B"), Err(SyntaxError(2)));
        assert_eq!(lookup("words\nB=1", "B"), Err(SyntaxError(1)));
    }

    #[test]
    fn value_with_an_inner_quote_is_refused_rather_than_cut() {
        assert_eq!(lookup(r"A='it'\''s'", "A"), Err(SyntaxError(1)));
        assert_eq!(lookup("A='open\nB='b'", "A"), Err(SyntaxError(1)));
    }
}
