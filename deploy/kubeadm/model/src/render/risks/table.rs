//! Reads `classes.toml`, whose opening comment describes the format.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use keelson_machinery::quantity::Quantity;
use keelson_machinery::time::parse_std_duration;
use serde::Deserialize;

pub(super) static TABLE: LazyLock<Table> =
    LazyLock::new(|| toml::from_str(include_str!("classes.toml")).expect("the tests parse the table"));

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    spellings: BTreeMap<String, String>,
    #[serde(rename = "row")]
    pub(super) rows: Vec<Row>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Row {
    pub(super) of: String,
    pub(super) class: Class,
    settings: String,
    pub(super) why: Option<String>,
    pub(super) risk: Option<String>,
    pub(super) back: Option<String>,
    #[serde(default)]
    pub(super) both_ways: bool,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Class {
    /// Cannot break a running cluster.
    Harmless,
    /// Must agree with another setting, the hosts or the workloads.
    Compared,
    /// Decides how stored data is read or who is trusted.
    Tried,
    /// Fixed for the cluster's life.
    Fixed,
    /// Its harm cannot be seen beforehand.
    Unforeseen,
}

/// One setting of a row.
#[derive(Clone, Copy)]
pub(super) struct Entry {
    pub(super) row: &'static Row,
    pub(super) name: &'static str,
    /// The values that need no warning, separated by `|`.
    pub(super) safe: Option<&'static str>,
}

impl Row {
    pub(super) fn entries(&'static self) -> impl Iterator<Item = Entry> {
        self.settings.split_whitespace().map(move |word| {
            let parts = word.split_once('=');
            Entry {
                row: self,
                name: parts.map_or(word, |(name, _)| name),
                safe: parts.map(|(_, safe)| safe),
            }
        })
    }

    fn is_of(&self, program: &str) -> bool {
        self.of.split_whitespace().any(|name| name == program)
    }
}

/// The entry of a setting, or else that of the nearest field or prefix of variables above it.
pub(super) fn find(program: &str, name: &str) -> Option<Entry> {
    let rows = TABLE.rows.iter().filter(|row| row.is_of(program));
    let own = rows.flat_map(Row::entries).find(|entry| entry.name == name);
    own.or_else(|| find(program, name.rsplit_once(['.', '_'])?.0))
}

/// The name under which the table lists a flag.
pub(super) fn listed_name<'a>(program: &str, flag: &'a str) -> &'a str {
    let pairs = TABLE.spellings.get(program).map_or("", String::as_str);
    let mut pairs = pairs.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(spelt, _)| *spelt == flag)
        .map_or(flag, |(_, name)| name)
}

impl Entry {
    pub(super) fn default_value(self) -> Option<&'static str> {
        let first = self.safe?.split('|').next()?;
        (!first.is_empty() && !first.contains("..")).then_some(first)
    }

    pub(super) fn is_safe(self, values: &[String]) -> bool {
        let Some(safe) = self.safe else { return false };
        values
            .iter()
            .all(|value| safe.split('|').any(|allowed| admits(allowed, value)))
    }
}

/// Whether two texts are the same value, such as `1m` and `60s`.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
        || seconds(one).is_some_and(|one| Some(one) == seconds(other))
}

pub(super) fn seconds(text: &str) -> Option<f64> {
    parse_std_duration(text)
        .ok()
        .map(|duration| duration.as_secs_f64())
}

fn admits(allowed: &str, value: &str) -> bool {
    let Some((low, high)) = allowed.split_once("..") else {
        return is_same(allowed, value);
    };
    // The range gives the unit, because `500m` is both a duration and an amount of CPU.
    let unit = allowed.trim_end_matches('.').chars().last();
    let number = |text: &str| -> Option<f64> {
        match unit {
            Some('s') => seconds(text),
            Some('%') => text.strip_suffix('%')?.parse().ok(),
            _ => Quantity::parse(text).ok().map(|quantity| quantity.as_f64()),
        }
    };
    number(value).is_some_and(|value| {
        number(low).is_none_or(|low| low <= value) && number(high).is_none_or(|high| value <= high)
    })
}
