//! A plan: steps as data, with their undo and the point of no return.

use std::fmt::Display;

use super::Host;

pub struct Plan<S> {
    pub(super) preparations: Vec<S>,
    pub(super) entries: Vec<Entry<S>>,
    is_committed: bool,
}

pub struct Entry<S> {
    pub(super) step: S,
    pub(super) undo: Option<S>,
    pub(super) progress: Option<String>,
    /// Whether it comes after the point of no return.
    pub(super) is_committed: bool,
}

impl<S: Display + PartialEq> Default for Plan<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S: Display + PartialEq> Plan<S> {
    pub fn new() -> Self {
        Self {
            preparations: Vec::new(),
            entries: Vec::new(),
            is_committed: false,
        }
    }

    /// Adds a step that leaves nothing to finish or undo, such as a backup. These run first, without the journal.
    pub fn prepare(&mut self, step: S) {
        self.preparations.push(step);
    }

    pub fn then(&mut self, step: S) -> &mut Entry<S> {
        let index = self.entries.len();
        self.entries.push(Entry {
            step,
            undo: None,
            progress: None,
            is_committed: self.is_committed,
        });
        &mut self.entries[index]
    }

    /// Once the next step has begun, nothing is undone any more.
    pub fn point_of_no_return(&mut self) {
        self.is_committed = true;
    }

    pub fn steps(&self) -> impl Iterator<Item = &S> {
        self.preparations
            .iter()
            .chain(self.entries.iter().map(|entry| &entry.step))
    }

    pub fn print(&self, host: &impl Host, name: &str, dry_run: bool) {
        host.say(
            name,
            if dry_run { "This would:" } else { "This will:" }.to_owned(),
        );
        for step in self.steps() {
            host.say(name, format!("  - {step}"));
        }
    }

    /// A step that is planned twice and was done once still runs once.
    pub(super) fn skip(&mut self, done: &[S]) {
        for step in done {
            if let Some(index) = self.entries.iter().position(|entry| entry.step == *step) {
                self.entries.remove(index);
            }
        }
    }
}

impl<S> Entry<S> {
    /// Sets what a rollback runs if this step has begun.
    pub fn undo(&mut self, undo: S) -> &mut Self {
        self.undo = Some(undo);
        self
    }

    /// Sets the line that is printed when this step begins.
    pub fn progress(&mut self, line: impl Into<String>) -> &mut Self {
        self.progress = Some(line.into());
        self
    }
}
