//! Regular expressions as Go reads them, told to an engine that reads some signs otherwise.
//!
//! Example: `[\w-.]` is a class with a minus in Go, and no expression at all here.

use regex::Regex;

/// A pattern that is written down, as Go reads it.
///
/// # Errors
/// It is none, or much too large.
pub fn go_regex(pattern: &str) -> Result<Regex, regex::Error> {
    Regex::new(&translated(pattern))
}

/// The same pattern for [`regex`].
pub(crate) fn translated(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let (mut rest, mut in_class) = (pattern, false);
    while let Some(letter) = rest.chars().next() {
        let mut taken = &rest[..letter.len_utf8()];
        match (in_class, letter) {
            (_, '\\') => {
                taken = escape(rest);
                out.push_str(perl_class(taken, in_class));
            }
            (false, '[') => {
                in_class = true;
                // A bracket that closes right after the start is a letter.
                let mut starts = ["[^]", "[^", "[]"].into_iter();
                taken = starts.find(|start| rest.starts_with(start)).unwrap_or("[");
                out.push_str(taken);
            }
            (true, ']') => {
                in_class = false;
                out.push(']');
            }
            (true, '[') => match named_class(rest) {
                Some(class) => {
                    taken = class;
                    out.push_str(class);
                }
                None => out.push_str(r"\["),
            },
            // Twice they stand between classes here.
            (true, '&' | '~') => out.extend(['\\', letter]),
            (false, '{') if !is_repetition(rest) => out.push_str(r"\{"),
            _ => out.push(letter),
        }
        rest = &rest[taken.len()..];
    }
    out
}

/// The `[:alpha:]` a text starts with.
fn named_class(text: &str) -> Option<&str> {
    let inside = text.strip_prefix("[:")?;
    let end = inside.find(":]")?;
    Some(&text[..end + 4])
}

/// The escape a text starts with: `\.`, `\x{41}`, `\p{Greek}`.
fn escape(text: &str) -> &str {
    let Some(letter) = text.chars().nth(1) else {
        return text;
    };
    let end = 1 + letter.len_utf8();
    match (letter, text[end..].starts_with('{'), text[end..].find('}')) {
        ('x' | 'p' | 'P', true, Some(close)) => &text[..=end + close],
        _ => &text[..end],
    }
}

/// Go's digits, words and spaces are ASCII. Within a class they end in a range, so that a minus after them is a letter.
fn perl_class(escape: &str, in_class: bool) -> &str {
    match (escape, in_class) {
        (r"\d", false) => "[0-9]",
        (r"\D", false) => "[^0-9]",
        (r"\w", false) => "[_0-9A-Za-z]",
        (r"\W", false) => "[^_0-9A-Za-z]",
        (r"\s", false) => r"[ \t\n\f-\r]",
        (r"\S", false) => r"[^ \t\n\f-\r]",
        (r"\d", true) => "0-9",
        (r"\w", true) => "_0-9A-Za-z",
        (r"\s", true) => r" \t\n\f-\r",
        (other, _) => other,
    }
}

/// `{2}`, `{2,}`, `{2,3}`; other braces are letters.
fn is_repetition(text: &str) -> bool {
    let Some((inside, _)) = text[1..].split_once('}') else {
        return false;
    };
    let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    !min.is_empty() && is_number(min) && is_number(max)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        ] {
            let compiled = go_regex(pattern).unwrap();
            assert!(compiled.is_match(fits), "{pattern} {fits}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }
}
