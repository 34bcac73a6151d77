//! The format in which the differential suites list accepted differences. `../README.md` describes it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Why a difference is not fixed, from the most harmless to the least.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    Version,
    Wording,
    Timing,
    UpstreamBug,
    ReleasedFeature,
    Decision,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Pattern(pub Regex);

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(text: String) -> Result<Self, regex::Error> {
        Regex::new(&text).map(Self)
    }
}

/// A missing pattern allows any text.
pub fn allows(pattern: &Option<Pattern>, text: &str) -> bool {
    pattern.as_ref().is_none_or(|pattern| pattern.0.is_match(text))
}

/// One entry. `C` holds the conditions that only its suite has.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Deviation<C> {
    pub reason: Reason,
    pub why: String,
    /// The directed case in which an `upstream-bug` must show.
    pub shown_by: Option<String>,
    case: Option<Pattern>,
    pub at: Pattern,
    upstream: Option<Pattern>,
    keelson: Option<Pattern>,
    either: Option<Pattern>,
    pub ignore: Option<Pattern>,
    #[serde(flatten)]
    pub conditions: C,
}

#[derive(Deserialize)]
pub struct NoConditions {}

impl<C> Deviation<C> {
    pub fn validate(&self) -> Result<()> {
        ensure!(
            !self.why.trim().is_empty(),
            "the entry at {} does not say why",
            self.at.0
        );
        let values = [&self.upstream, &self.keelson, &self.either, &self.ignore];
        ensure!(
            values.into_iter().any(Option::is_some),
            "entry {:?} accepts any text",
            self.why
        );
        ensure!(
            self.shown_by.is_some() == (self.reason == Reason::UpstreamBug),
            "entry {:?}: the reason upstream-bug and shownBy go together",
            self.why
        );
        Ok(())
    }

    /// Whether all patterns but `ignore` match.
    pub fn selects(&self, case: &str, at: &str, [upstream, keelson]: [&str; 2]) -> bool {
        self.at.0.is_match(at)
            && allows(&self.case, case)
            && allows(&self.upstream, upstream)
            && allows(&self.keelson, keelson)
            && (allows(&self.either, upstream) || allows(&self.either, keelson))
    }

    /// Whether this entry alone accounts for the difference, if its `conditions` hold.
    pub fn explains(&self, case: &str, at: &str, sides: [&str; 2]) -> bool {
        let equals_without =
            |part: &Pattern| part.0.replace_all(sides[0], "") == part.0.replace_all(sides[1], "");
        self.selects(case, at, sides) && self.ignore.as_ref().is_none_or(equals_without)
    }
}

pub fn parse<C: DeserializeOwned>(text: &str) -> Result<Vec<Deviation<C>>> {
    let entries: Vec<Deviation<C>> = serde_yaml::from_str(text)?;
    entries.iter().try_for_each(Deviation::validate)?;
    Ok(entries)
}

/// Fails unless each bug has shown in its directed case. `applied` gets an entry's position and that case's name.
pub fn check_shown<'a, C: 'a>(
    entries: impl IntoIterator<Item = &'a Deviation<C>>,
    applied: impl Fn(usize, &str) -> bool,
) -> Result<()> {
    let missing = entries.into_iter().enumerate().filter_map(|(index, entry)| {
        let case = entry.shown_by.as_deref().filter(|case| !applied(index, case))?;
        Some(format!("\n  {case}: {}", entry.why.trim()))
    });
    let missing = String::from_iter(missing);
    ensure!(
        missing.is_empty(),
        "these bugs did not show in their cases:{missing}"
    );
    Ok(())
}

pub fn load<C: DeserializeOwned>(path: &Path) -> Result<Vec<Deviation<C>>> {
    let read = || parse(&std::fs::read_to_string(path)?);
    read().with_context(|| format!("read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_incomplete_and_misspelled_entries() {
        for (entry, expected) in [
            ("why: w, at: a, keelson: b", "missing field `reason`"),
            ("reason: other, why: w, at: a, keelson: b", "unknown variant"),
            ("reason: wording, why: '', at: a, keelson: b", "does not say why"),
            ("reason: wording, why: w, at: a", "accepts any text"),
            ("reason: upstream-bug, why: w, at: a, keelson: b", "go together"),
            (
                "reason: wording, why: w, at: a, keelson: b, upstraem: c",
                "unknown field",
            ),
        ] {
            let error = parse::<NoConditions>(&format!("[{{{entry}}}]")).err().unwrap();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[test]
    fn explains_only_if_every_pattern_holds() {
        let entry = "[{reason: wording, why: w, case: c, at: a, upstream: u, keelson: k, either: e, ignore: '[uke]'}]";
        let entry = &parse::<NoConditions>(entry).unwrap()[0];
        assert!(entry.explains("c", "a", ["u1", "ke1"]));
        assert!(!entry.explains("x", "a", ["u1", "ke1"]));
        assert!(!entry.explains("c", "x", ["u1", "ke1"]));
        for sides in [["1", "ke1"], ["u1", "e1"], ["u1", "k1"], ["u1", "ke2"]] {
            assert!(!entry.explains("c", "a", sides), "{sides:?}");
        }
    }

    #[test]
    fn reports_a_bug_that_did_not_show() {
        let entries = "[{reason: wording, why: v, at: a, keelson: k}, \
            {reason: upstream-bug, why: w, shownBy: c, at: a, keelson: k}]";
        let entries = parse::<NoConditions>(entries).unwrap();
        check_shown(&entries, |index, case| (index, case) == (1, "c")).unwrap();
        assert!(
            check_shown(&entries, |_, _| false)
                .unwrap_err()
                .to_string()
                .ends_with("c: w")
        );
    }

    #[test]
    fn reads_the_list_of_the_nginx_suite() {
        let entries = parse::<NoConditions>(include_str!("../../edge/nginx/deviations.yaml")).unwrap();
        assert!(!entries.is_empty());
    }
}
