//! Compile errors in upstream's layout: the message, the source line and a caret.

use std::fmt;

/// Further mistakes are only counted, as upstream.
const SHOWN_MAX: usize = 100;
/// A longer line is not repeated below its mistakes, as upstream.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// One mistake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// Code points before it.
    pub at: usize,
    pub message: String,
}

impl Issue {
    pub(crate) fn new(at: usize, message: impl Into<String>) -> Self {
        Self {
            at,
            message: message.into(),
        }
    }
}

/// Why an expression does not compile.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct CompileError {
    source_text: String,
    /// In the order of the text.
    pub issues: Vec<Issue>,
}

impl CompileError {
    pub(crate) fn new(source: &str, mut issues: Vec<Issue>) -> Self {
        issues.sort_by_key(|issue| issue.at);
        issues.dedup();
        Self {
            source_text: source.to_owned(),
            issues,
        }
    }
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, issue) in self.issues.iter().take(SHOWN_MAX).enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            if self.source_text.is_empty() {
                write!(f, "ERROR: <input>:1:0: {}", issue.message)?;
                continue;
            }
            let (line, column, text) = place(&self.source_text, issue.at);
            write!(f, "ERROR: <input>:{line}:{}: {}", column + 1, issue.message)?;
            if text.len() <= LINE_BYTES_MAX {
                write!(f, "\n | {}\n | {}^", text.replace('\t', " "), ".".repeat(column))?;
            }
        }
        match self.issues.len().saturating_sub(SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, "\n{more} more errors were truncated"),
        }
    }
}

/// Line (from 1), column (from 0) and the line's text.
fn place(source: &str, at: usize) -> (usize, usize, &str) {
    let mut before = 0;
    let mut last = (1, 0, "");
    for (index, line) in source.split('\n').enumerate() {
        let length = line.chars().count();
        last = (index + 1, (at - before).min(length), line);
        if at <= before + length {
            break;
        }
        before += length + 1;
    }
    last
}
