//! What an adoption would change, and what stops it.

use std::collections::BTreeMap;

use crate::io::text::printable;
use crate::phase::preflight::{self, Failure};

/// Blockers of one check that are listed; the others are counted.
const LISTED_MAX: usize = 20;
const TEXT_BYTES_MAX: usize = 600;

#[derive(Debug, Default)]
pub(super) struct Findings {
    pub changes: Vec<String>,
    /// By the name of the check: the first reasons, and the number of all.
    pub blockers: BTreeMap<&'static str, (Vec<String>, usize)>,
}

impl Findings {
    pub fn change(&mut self, text: impl AsRef<str>) {
        self.changes.push(printable(text.as_ref(), TEXT_BYTES_MAX));
    }

    /// `check` is the name that `--ignore-preflight-errors` takes.
    pub fn block(&mut self, check: &'static str, text: impl AsRef<str>) {
        let (listed, count) = self.blockers.entry(check).or_default();
        *count += 1;
        if listed.len() < LISTED_MAX {
            listed.push(printable(text.as_ref(), TEXT_BYTES_MAX));
        }
    }

    /// Prints the changes, and fails if a blocker or one of the other failures is not ignored.
    pub fn report(self, mut failures: Vec<Failure>, ignored: &[String]) -> anyhow::Result<()> {
        println!("What will be different:");
        for change in &self.changes {
            println!("  - {change}");
        }
        for (check, (mut listed, count)) in self.blockers {
            listed.extend((count > LISTED_MAX).then(|| format!("and {} more", count - LISTED_MAX)));
            failures.extend(listed.into_iter().map(|why| Failure::new(check, why)));
        }
        preflight::report(failures, ignored)
    }
}
