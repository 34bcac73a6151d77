//! The lists of explained differences: `known-differences.yaml` and `deviations.yaml`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;

use crate::case::Request;
use crate::compare::Difference;

/// Why a difference is not fixed, from the most harmless to the least.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// Kubernetes changed after the reference version.
    Version,
    /// The status code and the object are the same.
    Wording,
    UpstreamBug,
    /// A release of Keelson accepted a field whose gate is off upstream.
    ReleasedFeature,
}

/// Both lists.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Known {
    #[serde(default)]
    pub upstream_flags: Vec<String>,
    wording: Vec<Rewording>,
    differences: Vec<Entry>,
}

/// Explains a message that both sides have in different words.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rewording {
    reason: Reason,
    /// Selects upstream's messages.
    upstream: Pattern,
    /// The part that is removed from both sides. Without it, the quoted value is compared without its field names.
    remove: Option<Pattern>,
    #[serde(skip)]
    requests: Cell<usize>,
}

/// Explains the differences that match all of its patterns.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    reason: Reason,
    /// The suite's name, a space and the case's name.
    case: Option<Pattern>,
    body: Option<Pattern>,
    /// The body of an earlier request of the case.
    after: Option<Pattern>,
    at: Pattern,
    upstream: Option<Pattern>,
    keelson: Option<Pattern>,
    /// The text of at least one side.
    either: Option<Pattern>,
    /// Either side of any difference of the same request: the cause of this one.
    alongside: Option<Pattern>,
    #[serde(skip)]
    requests: Cell<usize>,
}

#[derive(Clone, Deserialize)]
#[serde(try_from = "String")]
struct Pattern(Regex);

impl Pattern {
    fn matches_a_side(&self, difference: &Difference) -> bool {
        self.0.is_match(&difference.upstream) || self.0.is_match(&difference.keelson)
    }
}

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(text: String) -> Result<Self, regex::Error> {
        Regex::new(&text).map(Self)
    }
}

impl Known {
    pub fn load(directory: &Path) -> Result<Self> {
        let mut known = Self::default();
        for (file, is_versions) in [("known-differences.yaml", true), ("deviations.yaml", false)] {
            let path = directory.join(file);
            let read = || Self::parse(&std::fs::read(&path)?, is_versions);
            let list = read().with_context(|| format!("read {}", path.display()))?;
            known.upstream_flags.extend(list.upstream_flags);
            known.wording.extend(list.wording);
            known.differences.extend(list.differences);
        }
        Ok(known)
    }

    fn parse(text: &[u8], is_versions: bool) -> Result<Self> {
        let list: Self = keelson_machinery::yaml::from_slice(text)?;
        for (_, reason, label) in list.usage() {
            ensure!(
                (reason == Reason::Version) == is_versions,
                "entry {label}: known-differences.yaml holds the reason `version`, and deviations.yaml the others"
            );
        }
        for entry in &list.differences {
            let sides = [&entry.upstream, &entry.keelson, &entry.either];
            let label = entry.label();
            ensure!(
                sides.into_iter().any(Option::is_some),
                "entry {label} accepts any text"
            );
            let is_message = matches!(entry.at.0.as_str(), "^error$" | "^warning$");
            ensure!(
                is_message || entry.reason != Reason::Wording,
                "entry {label}: only an error or a warning can be wording"
            );
        }
        Ok(list)
    }

    /// For each entry, the number of requests that needed it, its reason and its patterns.
    pub fn usage(&self) -> Vec<(usize, Reason, String)> {
        let wording = self
            .wording
            .iter()
            .map(|one| (one.requests.get(), one.reason, one.upstream.0.to_string()));
        let entries = self
            .differences
            .iter()
            .map(|one| (one.requests.get(), one.reason, one.label()));
        wording.chain(entries).collect()
    }

    /// Removes the explained differences of the last of a case's requests so far. Returns the least harmless reason.
    pub fn remove_from(
        &self,
        differences: &mut Vec<Difference>,
        case: &str,
        requests: &[Request],
    ) -> Option<Reason> {
        let (request, earlier) = requests.split_last()?;
        let entries = self.differences.iter();
        let entries =
            Vec::from_iter(entries.filter(|entry| entry.has_cause_in(differences) && entry.follows(earlier)));
        let mut used = Vec::from_iter(
            self.remove_reworded(differences)
                .map(|one| (one.reason, &one.requests)),
        );
        differences.retain(|difference| {
            let found = entries
                .iter()
                .find(|entry| entry.explains(difference, case, request));
            used.extend(found.map(|entry| (entry.reason, &entry.requests)));
            found.is_none()
        });
        used.sort_by_key(|(reason, count)| (*reason, count.as_ptr()));
        used.dedup_by_key(|(_, count)| count.as_ptr());
        used.iter().for_each(|(_, count)| count.set(count.get() + 1));
        used.last().map(|(reason, _)| *reason)
    }

    /// A reworded error shows as one that only upstream has and one that only Keelson has. Returns the entries used.
    fn remove_reworded(
        &self,
        differences: &mut Vec<Difference>,
    ) -> impl Iterator<Item = &Rewording> + use<'_> {
        let (mut explained, mut used) = (BTreeSet::new(), Vec::new());
        for (index, one) in differences.iter().enumerate() {
            let rules = Vec::from_iter(
                self.wording
                    .iter()
                    .filter(|rule| rule.upstream.0.is_match(&one.upstream)),
            );
            if rules.is_empty() {
                continue;
            }
            let reword = |text: &String| rules.iter().fold(text.clone(), |text, rule| rule.apply(&text));
            let expected = reword(&one.upstream);
            for (other_index, other) in differences.iter().enumerate() {
                let is_pair = index == other_index || one.keelson.is_empty() && other.upstream.is_empty();
                if is_pair
                    && one.at == other.at
                    && !other.keelson.is_empty()
                    && reword(&other.keelson) == expected
                {
                    explained.extend([index, other_index]);
                    used.extend(&rules);
                }
            }
        }
        let mut indexes = 0..;
        differences.retain(|_| indexes.next().is_none_or(|index| !explained.contains(&index)));
        used.into_iter()
    }
}

impl Rewording {
    fn apply(&self, text: &str) -> String {
        match &self.remove {
            Some(pattern) => pattern.0.replace_all(text, "").into_owned(),
            None => without_field_names(text).unwrap_or_else(|| text.to_owned()),
        }
    }
}

/// Replaces the JSON value that an error quotes by the set of its strings and numbers, apart from `""` and `0`.
fn without_field_names(text: &str) -> Option<String> {
    let (head, rest) = text.split_once(" value: ")?;
    // A masked node port is a bare asterisk.
    let rest = rest.replace(":*", ":1");
    let mut values = serde_json::Deserializer::from_str(&rest).into_iter();
    let (mut pending, mut scalars) = (vec![values.next()?.ok()?], BTreeSet::new());
    while let Some(value) = pending.pop() {
        match value {
            Value::Object(fields) => pending.extend(fields.into_values()),
            Value::Array(items) => pending.extend(items),
            Value::String(text) if !text.is_empty() => _ = scalars.insert(text),
            Value::Number(number) if number.as_i64() != Some(0) => _ = scalars.insert(number.to_string()),
            _ => {}
        }
    }
    Some(format!("{head} {scalars:?}{}", &rest[values.byte_offset()..]))
}

impl Entry {
    fn label(&self) -> String {
        let patterns = [&self.case, &self.upstream, &self.keelson, &self.either];
        Vec::from_iter(patterns.into_iter().flatten().map(|pattern| pattern.0.as_str())).join("  ")
    }

    fn has_cause_in(&self, differences: &[Difference]) -> bool {
        self.alongside
            .as_ref()
            .is_none_or(|cause| differences.iter().any(|one| cause.matches_a_side(one)))
    }

    fn follows(&self, earlier: &[Request]) -> bool {
        self.after
            .as_ref()
            .is_none_or(|pattern| earlier.iter().any(|request| pattern.0.is_match(&request.body)))
    }

    fn explains(&self, difference: &Difference, case: &str, request: &Request) -> bool {
        [
            (&self.case, case),
            (&self.upstream, &difference.upstream),
            (&self.keelson, &difference.keelson),
            (&self.body, &request.body),
        ]
        .iter()
        .all(|(pattern, text)| pattern.as_ref().is_none_or(|pattern| pattern.0.is_match(text)))
            && self.at.0.is_match(&difference.at)
            && self
                .either
                .as_ref()
                .is_none_or(|pattern| pattern.matches_a_side(difference))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_entries_without_a_fitting_reason_or_a_text() {
        for (entry, expected) in [
            ("{at: a, keelson: b}", "missing field `reason`"),
            ("{reason: deliberate, at: a, keelson: b}", "unknown variant"),
            (
                "{reason: version, at: a, keelson: b}",
                "known-differences.yaml holds",
            ),
            ("{reason: upstream-bug, at: a}", "accepts any text"),
            (
                "{reason: wording, at: ^code$, keelson: b}",
                "only an error or a warning",
            ),
        ] {
            let refused = Known::parse(
                format!("{{wording: [], differences: [{entry}]}}").as_bytes(),
                false,
            );
            let error = format!("{:#}", refused.err().unwrap());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn quoted_structs_may_differ_only_in_field_names_and_empty_fields() {
        let known = Known::parse(
            b"{wording: [{reason: wording, upstream: Port}], differences: []}",
            false,
        )
        .unwrap();
        for (keelson, remaining) in [
            (r#"a: Invalid value: {"port":80}: wrong"#, 0),
            (r#"a: Invalid value: {"port":81}: wrong"#, 2),
            (r#"a: Invalid value: {"port":80}: other"#, 2),
            (r#"b: Invalid value: {"port":80}: wrong"#, 2),
        ] {
            let upstream = r#"a: Invalid value: {"Name":"","Port":80}: wrong"#;
            let mut found = vec![
                Difference::new("error", upstream, ""),
                Difference::new("error", "", keelson),
            ];
            let reason = known.remove_from(&mut found, "", &[Request::get("/")]);
            assert_eq!(
                (found.len(), reason.is_some()),
                (remaining, remaining == 0),
                "{keelson}"
            );
        }
    }
}
