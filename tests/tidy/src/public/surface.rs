//! The list of public items as text, and its comparison with a release's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::facts::{EXHAUSTIVE, FIELD, Facts, REQUIRED, TYPE_ALIAS, VARIANT};

/// Public paths, each with the words that describe it. As text, it has one path on each line.
///
/// `+Name` is an implemented trait, `fn(2)` counts parameters, and `=path` stands for that type with its members.
#[derive(Default)]
pub struct Surface(BTreeMap<String, BTreeSet<String>>);

impl Surface {
    pub fn parse(text: &str) -> Self {
        let mut surface = Self::default();
        for (path, words) in text.lines().filter_map(|line| line.split_once(' ')) {
            words.split(' ').for_each(|word| surface.add(path, word));
        }
        surface
    }

    pub(super) fn add(&mut self, path: &str, word: &str) {
        self.0.entry(path.to_owned()).or_default().insert(word.to_owned());
    }

    pub(super) fn add_alias(&mut self, path: &str, main_path: &str) {
        self.add(path, &format!("={main_path}"));
    }

    pub(super) fn extend(&mut self, path: &str, facts: &Facts) {
        for (member, word) in facts {
            self.add(&format!("{path}{member}"), word);
        }
    }

    fn has(&self, path: &str, word: &str) -> bool {
        self.0.get(path).is_some_and(|words| words.contains(word))
    }

    fn words(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .flat_map(|(path, words)| words.iter().map(|word| (path.as_str(), word.as_str())))
    }

    /// The same, with a type's members under each of its paths.
    fn without_aliases(&self) -> Self {
        let mut expanded = Self::default();
        for (path, word) in self.words() {
            let Some(main) = word.strip_prefix('=') else {
                expanded.add(path, word);
                continue;
            };
            let following = self.0.range(main.to_owned()..);
            let members = following.map_while(|(other, words)| Some((other.strip_prefix(main)?, words)));
            for (member, words) in members.filter(|(member, _)| member.is_empty() || member.starts_with("::"))
            {
                for word in words {
                    expanded.add(&format!("{path}{member}"), word);
                }
            }
        }
        expanded
    }

    /// What would stop a user of `released` from compiling against this.
    pub fn breaks(&self, released: &Self) -> Vec<String> {
        let (old, new) = (released.without_aliases(), self.without_aliases());
        let lost = old.words().filter(|(path, word)| match *word {
            REQUIRED => false,
            // What it stood for is unknown, so any type may replace it.
            TYPE_ALIAS => !new.0.contains_key(*path),
            _ => !new.has(path, word),
        });
        let added = new.words().filter(|(path, word)| {
            let owner = path.rsplit_once("::").map_or("", |(owner, _)| owner);
            [FIELD, VARIANT, REQUIRED].contains(word) && old.has(owner, EXHAUSTIVE) && !old.has(path, word)
        });
        let lost = lost.map(|(path, word)| format!("{path}: lost {word}"));
        lost.chain(added.map(|(path, word)| format!("{path}: new {word}")))
            .collect()
    }
}

impl fmt::Display for Surface {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (path, words) in &self.0 {
            let (traits, others): (Vec<&str>, _) = words
                .iter()
                .map(String::as_str)
                .partition(|word| word.starts_with('+'));
            writeln!(f, "{path} {}", [others, traits].concat().join(" "))?;
        }
        Ok(())
    }
}
