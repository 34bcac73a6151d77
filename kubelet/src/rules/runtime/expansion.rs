//! `$(VAR)` expansion in commands, arguments, environment values and `subPathExpr`.
//!
//! `$$` is a literal `$`; a reference to an unknown variable stays as it is written.

use crate::rules::budget::{Budget, TooLarge};
use std::collections::HashMap;

/// Replaces every `$(NAME)` that `lookup` knows. The result has no bound, so the kubelet uses `expand_within`.
pub fn expand(input: &str, mut lookup: impl FnMut(&str) -> Option<String>) -> String {
    let piece =
        |(text, name): (&str, Option<&str>)| name.and_then(&mut lookup).unwrap_or_else(|| text.into());
    pieces(input).map(piece).collect()
}

/// Replaces every `$(NAME)` that `lookup` knows, and charges the result to `budget`.
pub(crate) fn expand_within<'a>(
    input: &'a str,
    budget: &Budget,
    mut lookup: impl FnMut(&str) -> Option<&'a str>,
) -> Result<String, TooLarge> {
    let mut out = String::new();
    for (text, name) in pieces(input) {
        let piece = name.and_then(&mut lookup).unwrap_or(text);
        budget.charge(piece.len())?;
        out.push_str(piece);
    }
    Ok(out)
}

/// Expands the words of a command.
pub(crate) fn expand_words(
    words: &Option<Vec<String>>,
    budget: &Budget,
    variables: &HashMap<&str, &str>,
) -> Result<Vec<String>, TooLarge> {
    let words = words.iter().flatten();
    words
        .map(|word| expand_within(word, budget, |name| variables.get(name).copied()))
        .collect()
}

/// The values of an environment by name.
pub(crate) fn by_name(env: &[(String, String)]) -> HashMap<&str, &str> {
    env.iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect()
}

/// The literal texts of `input`, and its references with their names.
fn pieces(input: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    // Without this, each `$(` after the last parenthesis would search to the end.
    let last_close = input.rfind(')');
    let mut at = 0;
    std::iter::from_fn(move || {
        let rest = &input[at..];
        let (piece, length) = match rest.as_bytes() {
            [] => return None,
            [b'$', b'$', ..] => (("$", None), 2),
            [b'$', b'(', ..] if last_close > Some(at) => {
                let end = rest.find(')')?;
                ((&rest[..=end], Some(&rest[2..end])), end + 1)
            }
            [b'$', ..] => (("$", None), 1),
            _ => {
                let end = rest.find('$').unwrap_or(rest.len());
                ((&rest[..end], None), end)
            }
        };
        at += length;
        Some(piece)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_escapes_and_leftovers() {
        let lookup = |name: &str| (name == "A").then(|| "1".to_owned());
        for (input, want) in [
            ("$(A)", "1"),
            ("x$(A)y$(B)", "x1y$(B)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$A", "$A"),
            ("$(A", "$(A"),
            ("$", "$"),
            (")é$($(A)$()$(", ")é$($(A)$()$("),
        ] {
            assert_eq!(expand(input, lookup), want, "{input}");
            let within = |limit| {
                expand_within(input, &Budget::new("it", limit), |name| {
                    (name == "A").then_some("1")
                })
            };
            assert_eq!(within(want.len()).as_deref(), Ok(want));
            assert!(within(want.len() - 1).is_err());
        }
    }
}
