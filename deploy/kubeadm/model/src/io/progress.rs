//! A progress bar on standard error. It is drawn only on a terminal.

use std::io::{IsTerminal, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const BAR_COLUMNS: u64 = 30;
const CLEAR_LINE: &str = "\r\x1b[K";

/// Counts the bytes of one step at a time. Clones share the count. The default draws nothing.
#[derive(Clone, Default)]
pub struct Progress(Option<Arc<Mutex<Step>>>);

#[derive(Default)]
struct Step {
    label: &'static str,
    done: u64,
    total: Option<u64>,
    drawn: Option<Instant>,
}

impl Progress {
    pub fn on_terminal() -> Self {
        Self(std::io::stderr().is_terminal().then(Arc::default))
    }

    /// Starts the next step. A pipe has no total.
    pub fn begin(&self, label: &'static str, total: Option<u64>) {
        self.update(|step| {
            *step = Step {
                label,
                total,
                ..Step::default()
            }
        });
    }

    pub(crate) fn advance(&self, bytes: usize) {
        self.update(|step| {
            step.done += bytes as u64;
            let is_due = step.drawn.is_none_or(|drawn| drawn.elapsed() >= REDRAW_INTERVAL);
            if is_due || Some(step.done) == step.total {
                step.drawn = Some(Instant::now());
                _ = write!(std::io::stderr(), "{CLEAR_LINE}{}", render_line(step));
            }
        });
    }

    /// Erases the bar, so that other output can follow.
    pub fn clear(&self) {
        self.update(|_| _ = write!(std::io::stderr(), "{CLEAR_LINE}"));
    }

    /// A reader that advances the bar.
    pub fn counting<R: Read>(&self, inner: R) -> impl Read + use<R> {
        Counting(inner, self.clone())
    }

    fn update(&self, change: impl FnOnce(&mut Step)) {
        if let Some(step) = &self.0 {
            change(&mut step.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }
}

struct Counting<R>(R, Progress);

impl<R: Read> Read for Counting<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(buffer).inspect(|count| self.1.advance(*count))
    }
}

fn render_line(step: &Step) -> String {
    let Some(total) = step.total else {
        return format!("{:9} {}", step.label, mebibytes(step.done));
    };
    let filled = (step.done.min(total) * BAR_COLUMNS / total.max(1)) as usize;
    format!(
        "{:9} [{:width$}] {} of {}",
        step.label,
        "#".repeat(filled),
        mebibytes(step.done),
        mebibytes(total),
        width = BAR_COLUMNS as usize
    )
}

pub fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_shows_the_share_of_a_known_total() {
        let line = |total| {
            render_line(&Step {
                label: "Reading",
                done: 1 << 20,
                total,
                drawn: None,
            })
        };
        assert_eq!(line(None), "Reading   1.0 MiB");
        assert_eq!(
            line(Some(3 << 20)),
            "Reading   [##########                    ] 1.0 MiB of 3.0 MiB"
        );
    }
}
