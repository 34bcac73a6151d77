//! The durable record of an unfinished procedure.
//!
//! Each procedure has its own file, because a rollout's coordinator also takes orders on its own node.

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::Host;
use super::plan::Entry;
use crate::io::files;
use crate::model::layout::Layout;

const PREFIX: &str = "keelson-journal-";

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Journal<S> {
    pub position: Position,
    pub done: Vec<S>,
    /// What a rollback has yet to run, from the last to the first.
    pub undo: Vec<S>,
    /// Whether the point of no return has been passed.
    pub is_committed: bool,
    pub(crate) is_rolling_back: bool,
}

/// The step that began last.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Position {
    pub command: String,
    pub step: String,
    /// Counted from 1; 0 if it is not known.
    pub number: usize,
    pub steps: usize,
}

#[derive(Debug, thiserror::Error)]
#[error("{} is damaged or from a later release: delete it and run the command again", .0.display())]
struct Unreadable(PathBuf);

impl<S: Clone + Display + PartialEq + Serialize + DeserializeOwned> Journal<S> {
    pub fn new(command: String) -> Self {
        Self {
            position: Position {
                command,
                ..Position::default()
            },
            done: Vec::new(),
            undo: Vec::new(),
            is_committed: false,
            is_rolling_back: false,
        }
    }

    pub fn load(host: &impl Host, layout: &Layout, name: &str) -> anyhow::Result<Option<Self>> {
        let path = path(layout, name);
        if !host.exists(&path) {
            return Ok(None);
        }
        // The parser's error could quote a secret.
        Ok(serde_json::from_str(&host.read(&path)?).map_err(|_| Unreadable(path))?)
    }

    pub(super) fn save(&self, host: &impl Host, layout: &Layout, name: &str) -> anyhow::Result<()> {
        host.write_secret(&path(layout, name), &serde_json::to_string(self)?)
    }

    /// An interrupted rollback may have nothing left to do but to remove its journal.
    pub(super) fn can_roll_back(&self) -> bool {
        !self.is_committed && (self.is_rolling_back || !self.undo.is_empty())
    }

    pub(super) fn with_begun(&self, entry: &Entry<S>) -> Self {
        let mut next = self.clone();
        next.position.step = entry.step.to_string();
        next.position.number = self.done.len() + 1;
        // An interrupted attempt at this step has recorded its undo already.
        next.undo
            .extend(entry.undo.clone().filter(|undo| self.undo.last() != Some(undo)));
        next
    }
}

impl Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}' has not finished", self.command)?;
        match self.number {
            0 => Ok(()),
            number => write!(f, " step {number} of {} ({})", self.steps, self.step),
        }
    }
}

pub fn path(layout: &Layout, name: &str) -> PathBuf {
    layout.conf_dir().join(format!("{PREFIX}{name}.json"))
}

/// The journals of all unfinished procedures.
pub fn paths(host: &impl Host, layout: &Layout) -> Vec<PathBuf> {
    let mut paths = host.entries(&layout.conf_dir());
    paths.retain(|path| files::name(path).starts_with(PREFIX));
    paths
}

/// Where the procedure of a journal stands, unless the file is damaged.
pub fn position(host: &impl Host, path: &Path) -> Option<Position> {
    let journal: Journal<IgnoredAny> = serde_json::from_str(&host.read(path).ok()?).ok()?;
    Some(journal.position)
}

pub fn remove(host: &impl Host, layout: &Layout, name: &str) -> anyhow::Result<()> {
    host.remove(&path(layout, name))
}
