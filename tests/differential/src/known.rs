//! The lists of explained differences: `known-differences.yaml` and `deviations.yaml`.

use std::path::Path;

use anyhow::{Context, Result};
use regex::Regex;
use serde::Deserialize;

use crate::case::Request;
use crate::compare::Difference;

pub struct Known {
    /// What changed in Kubernetes after the reference version.
    pub versions: List,
    /// Where Keelson deliberately differs.
    pub deviations: List,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct List {
    #[serde(default)]
    pub upstream_flags: Vec<String>,
    /// Parts of messages that are removed from both sides before they are compared.
    wording: Vec<Pattern>,
    differences: Vec<Entry>,
}

/// Explains the differences that match all of its patterns.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    /// The suite's name, a space and the case's name.
    case: Option<Pattern>,
    body: Option<Pattern>,
    /// The body of an earlier request of the case.
    after: Option<Pattern>,
    at: Option<Pattern>,
    upstream: Option<Pattern>,
    keelson: Option<Pattern>,
    /// The text of at least one side.
    either: Option<Pattern>,
    /// Either side of any difference of the same request: the cause of this one.
    alongside: Option<Pattern>,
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
        let versions = List::load(&directory.join("known-differences.yaml"))?;
        let mut deviations = List::load(&directory.join("deviations.yaml"))?;
        // One message can differ for both reasons.
        deviations.wording.extend_from_slice(&versions.wording);
        Ok(Self { versions, deviations })
    }
}

impl List {
    fn load(path: &Path) -> Result<Self> {
        let read = || Ok::<_, anyhow::Error>(keelson_machinery::yaml::from_slice(&std::fs::read(path)?)?);
        read().with_context(|| format!("read {}", path.display()))
    }

    /// Removes the explained differences of the last of a case's requests so far.
    pub fn remove_from(&self, differences: &mut Vec<Difference>, case: &str, requests: &[Request]) {
        let Some((request, earlier)) = requests.split_last() else {
            return;
        };
        let reword = |text: &String| {
            self.wording.iter().fold(text.clone(), |text, pattern| {
                pattern.0.replace_all(&text, "").into_owned()
            })
        };
        let reworded: Vec<Difference> = differences
            .iter()
            .map(|one| Difference {
                at: one.at.clone(),
                upstream: reword(&one.upstream),
                keelson: reword(&one.keelson),
            })
            .collect();
        // A reworded error shows as one that only upstream has and one that only Keelson has.
        let mut mirrored = reworded.iter().map(|one| {
            reworded.iter().any(|other| {
                (&other.at, &other.upstream, &other.keelson) == (&one.at, &one.keelson, &one.upstream)
            })
        });
        differences.retain(|_| mirrored.next() != Some(true));
        let entries: Vec<&Entry> = self
            .differences
            .iter()
            .filter(|entry| entry.has_cause_in(differences) && entry.follows(earlier))
            .collect();
        differences.retain(|difference| {
            !entries
                .iter()
                .any(|entry| entry.explains(difference, case, request))
        });
    }
}

impl Entry {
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
            (&self.at, &difference.at),
            (&self.upstream, &difference.upstream),
            (&self.keelson, &difference.keelson),
            (&self.body, &request.body),
        ]
        .iter()
        .all(|(pattern, text)| pattern.as_ref().is_none_or(|pattern| pattern.0.is_match(text)))
            && self
                .either
                .as_ref()
                .is_none_or(|pattern| pattern.matches_a_side(difference))
    }
}
