//! Reads the termination message of an exited container.

use crate::settings::limits;
use keelson_base::untrusted::read_tail;
use std::path::Path;

/// Enough of a log's end to hold the longest message, with line prefixes and the runtime's 16 KiB lines.
const LOG_WINDOW_BYTES: usize = 64 << 10;

/// The end of the container's termination log.
pub(super) fn from_file(path: &Path) -> String {
    String::from_utf8_lossy(&read_tail(path, limits::TERMINATION_MESSAGE_BYTES_MAX).unwrap_or_default())
        .into_owned()
}

/// The end of the container's output, for `FallbackToLogsOnError`.
pub(super) fn from_log(path: &Path) -> String {
    decode(&read_tail(path, LOG_WINDOW_BYTES).unwrap_or_default())
}

fn decode(log: &[u8]) -> String {
    let lines: Vec<&[u8]> = log.split_inclusive(|byte| *byte == b'\n').collect();
    let last = &lines[lines.len().saturating_sub(limits::TERMINATION_LOG_LINES_MAX)..];
    let records = last
        .iter()
        .filter_map(|line| crate::rules::runtime::log_line::parse(line));
    let output: Vec<u8> = records.flat_map(|record| record.message).copied().collect();
    String::from_utf8_lossy(&output[output.len().saturating_sub(limits::TERMINATION_LOG_BYTES_MAX)..])
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_fallback_keeps_the_output_unchanged() {
        assert_eq!(decode(b"t stdout P DONE\n"), "DONE");
        assert_eq!(
            decode(b"t stdout P a \nt stdout F b\nt stderr F \xff\n"),
            "a b\n\u{fffd}\n"
        );
        assert_eq!(decode(&b"t stdout F x\n".repeat(100)), "x\n".repeat(80));
    }
}
