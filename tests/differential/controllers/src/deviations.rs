//! The differences that `deviations.yaml` explains.

use std::path::Path;

use anyhow::{Context, Result};
use regex::Regex;
use serde::Deserialize;

use crate::compare::Difference;

/// Explains the differences that match all of its patterns.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deviation {
    pub cause: Cause,
    pub why: String,
    object: Pattern,
    at: Pattern,
    upstream: Option<Pattern>,
    keelson: Option<Pattern>,
    /// Both sides must be equal once the matches of this pattern are removed.
    except: Option<Pattern>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    UpstreamBug,
    Wording,
    /// Upstream changed between the reference version and 1.36.
    Version,
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Pattern(Regex);

impl TryFrom<String> for Pattern {
    type Error = regex::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(text.parse()?))
    }
}

pub fn load(path: &Path) -> Result<Vec<Deviation>> {
    let context = || format!("read {}", path.display());
    keelson_machinery::yaml::from_slice(&std::fs::read(path).with_context(context)?).with_context(context)
}

impl Deviation {
    pub fn explains(&self, difference: &Difference) -> bool {
        let Difference {
            object,
            at,
            upstream,
            keelson,
        } = difference;
        let allows =
            |pattern: &Option<Pattern>, text| pattern.as_ref().is_none_or(|one| one.0.is_match(text));
        self.at.0.is_match(at)
            && self.object.0.is_match(object)
            && allows(&self.upstream, upstream)
            && allows(&self.keelson, keelson)
            && self
                .except
                .as_ref()
                .is_none_or(|one| one.0.replace_all(upstream, "") == one.0.replace_all(keelson, ""))
    }
}
