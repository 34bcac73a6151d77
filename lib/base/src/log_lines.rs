//! The log writer and its health check: a full pipe blocks the thread that logs.

use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// How long lines may take before logging counts as blocked, as upstream.
const PATIENCE: Duration = Duration::from_secs(120);

static UNDER_WAY: Mutex<UnderWay> = Mutex::new(UnderWay {
    lines: 0,
    moved: None,
});

/// Lines that are being written now.
#[derive(Debug)]
struct UnderWay {
    lines: usize,
    /// When the last one got through, or the first of these began.
    moved: Option<Instant>,
}

impl UnderWay {
    fn begin(&mut self, now: Instant) {
        if self.lines == 0 {
            self.moved = Some(now);
        }
        self.lines += 1;
    }

    fn end(&mut self, now: Instant) {
        self.lines -= 1;
        self.moved = Some(now);
    }

    fn is_blocked(&self, now: Instant) -> bool {
        let waits = |moved| now.saturating_duration_since(moved) > PATIENCE;
        self.lines > 0 && self.moved.is_some_and(waits)
    }
}

/// Whether log lines are not taken any more.
pub fn are_blocked() -> bool {
    UNDER_WAY.lock().is_blocked(Instant::now())
}

/// Makes writers whose lines are followed.
pub(crate) struct Followed<W>(pub W);

pub(crate) struct Line<W>(W);

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for Followed<W> {
    type Writer = Line<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        Line(self.0.make_writer())
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Self::Writer {
        Line(self.0.make_writer_for(metadata))
    }
}

impl<W: io::Write> io::Write for Line<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        UNDER_WAY.lock().begin(Instant::now());
        let written = self.0.write(bytes);
        UNDER_WAY.lock().end(Instant::now());
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_do_not_get_through_are_noticed() {
        let start = Instant::now();
        let mut lines = UnderWay {
            lines: 0,
            moved: None,
        };
        assert!(!lines.is_blocked(start + 2 * PATIENCE), "nobody logs");
        lines.begin(start);
        lines.begin(start + PATIENCE);
        assert!(!lines.is_blocked(start + PATIENCE));
        assert!(lines.is_blocked(start + 2 * PATIENCE));
        lines.end(start + 2 * PATIENCE);
        assert!(!lines.is_blocked(start + 2 * PATIENCE), "one got through");
    }
}
