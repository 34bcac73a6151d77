//! The lists of explained differences: `known-differences.yaml` and `deviations.yaml`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
pub use keelson_deviations::Reason;
use keelson_deviations::{Deviation, Pattern, allows};
use serde::Deserialize;
use serde_json::Value;

use crate::case::Request;
use crate::compare::Difference;

/// Both lists.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Known {
    #[serde(default)]
    pub upstream_flags: Vec<String>,
    /// Messages that both sides have in different words. Without `ignore`, the quoted values are compared.
    wording: Vec<Entry>,
    differences: Vec<Entry>,
}

type Entry = Deviation<Conditions>;

#[derive(Deserialize)]
struct Conditions {
    body: Option<Pattern>,
    /// The body of an earlier request of the case.
    after: Option<Pattern>,
    /// Either side of any difference of the same request: the cause of this one.
    alongside: Option<Pattern>,
    #[serde(skip)]
    requests: Cell<usize>,
    /// A case that needed the entry: its directed one, if that did.
    #[serde(skip)]
    example: RefCell<String>,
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
        for entry in list.entries() {
            entry.validate()?;
            let (reason, label) = (entry.reason, &entry.why);
            ensure!(
                reason != Reason::Decision,
                "entry {label}: the API may not differ by decision"
            );
            ensure!(
                (reason == Reason::Version) == is_versions,
                "entry {label}: known-differences.yaml holds the reason `version`, and deviations.yaml the others"
            );
        }
        for entry in &list.differences {
            let label = &entry.why;
            let is_message = matches!(entry.at.0.as_str(), "^error$" | "^warning$");
            ensure!(
                is_message || entry.reason != Reason::Wording,
                "entry {label}: only an error or a warning can be wording"
            );
        }
        Ok(list)
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.wording.iter().chain(&self.differences)
    }

    /// For each entry, the number of requests that needed it, its reason, and its explanation with an example.
    pub fn usage(&self) -> Vec<(usize, Reason, String)> {
        let usage = |one: &Entry| {
            (
                one.conditions.requests.get(),
                one.reason,
                format!(
                    "{} {}\n         {:.300}",
                    one.why,
                    one.at.0,
                    one.conditions.example.borrow()
                ),
            )
        };
        self.entries().map(usage).collect()
    }

    pub fn directed_cases(&self) -> impl Iterator<Item = &str> {
        self.entries().filter_map(|entry| entry.shown_by.as_deref())
    }

    pub fn check_shown(&self) -> Result<()> {
        let examples = Vec::from_iter(self.entries().map(|entry| entry.conditions.example.borrow()));
        keelson_deviations::check_shown(self.entries(), |index, case| examples[index].starts_with(case))
    }

    /// Removes the explained differences of the last of a case's requests so far. Returns the least harmless reason.
    pub fn remove_from(
        &self,
        differences: &mut Vec<Difference>,
        case: &str,
        requests: &[Request],
    ) -> Option<Reason> {
        let (request, earlier) = requests.split_last()?;
        let [wording, entries] = [&self.wording, &self.differences].map(|list| {
            Vec::from_iter(
                list.iter()
                    .filter(|entry| entry.conditions.hold(differences, request, earlier)),
            )
        });
        let mut used = Self::remove_reworded(&wording, differences, case);
        differences.retain(|one| {
            let found = entries
                .iter()
                .find(|entry| entry.explains(case, &one.at, [&one.upstream, &one.keelson]));
            used.extend(found);
            found.is_none()
        });
        for entry in &used {
            let mut example = entry.conditions.example.borrow_mut();
            if example.is_empty() || entry.shown_by.as_ref().is_some_and(|name| case.starts_with(name)) {
                case.clone_into(&mut example);
            }
        }
        let mut used = Vec::from_iter(
            used.iter()
                .map(|entry| (entry.reason, &entry.conditions.requests)),
        );
        used.sort_by_key(|(reason, count)| (*reason, count.as_ptr()));
        used.dedup_by_key(|(_, count)| count.as_ptr());
        used.iter().for_each(|(_, count)| count.set(count.get() + 1));
        used.last().map(|(reason, _)| *reason)
    }

    /// A reworded error shows as one that only upstream has and one that only Keelson has. Returns the entries used.
    fn remove_reworded<'a>(
        wording: &[&'a Entry],
        differences: &mut Vec<Difference>,
        case: &str,
    ) -> Vec<&'a Entry> {
        let (mut explained, mut used) = (BTreeSet::new(), Vec::new());
        for (index, one) in differences.iter().enumerate() {
            let selects = |rule: &&Entry| rule.selects(case, &one.at, [&one.upstream, &one.keelson]);
            let rules = Vec::from_iter(wording.iter().copied().filter(selects));
            if rules.is_empty() {
                continue;
            }
            let reword = |text: &String| {
                rules
                    .iter()
                    .fold(text.clone(), |text, rule| reworded(rule, &text))
            };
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
        used
    }
}

fn reworded(rule: &Entry, text: &str) -> String {
    match &rule.ignore {
        Some(pattern) => pattern.0.replace_all(text, "").into_owned(),
        None => without_field_names(text).unwrap_or_else(|| text.to_owned()),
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

impl Conditions {
    fn hold(&self, differences: &[Difference], request: &Request, earlier: &[Request]) -> bool {
        let mut sides = differences.iter().flat_map(|one| [&one.upstream, &one.keelson]);
        sides.any(|text| allows(&self.alongside, text))
            && allows(&self.body, &request.body)
            && (self.after.is_none() || earlier.iter().any(|request| allows(&self.after, &request.body)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_entries_without_a_fitting_reason_or_a_text() {
        for (entry, expected) in [
            ("{why: w, at: a, keelson: b}", "missing field `reason`"),
            (
                "{reason: deliberate, why: w, at: a, keelson: b}",
                "unknown variant",
            ),
            (
                "{reason: version, why: w, at: a, keelson: b}",
                "known-differences.yaml holds",
            ),
            ("{reason: upstream-bug, why: w, at: a}", "accepts any text"),
            (
                "{reason: wording, why: w, at: ^code$, keelson: b}",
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
            b"{wording: [{reason: wording, why: w, at: error, upstream: Port}], differences: []}",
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
