//! Output for the operator: progress lines, warnings, tables and durations.

use jiff::SignedDuration;

/// Prints progress in upstream's format. A closed terminal must not abort a command halfway.
pub fn say(phase: &str, what: impl std::fmt::Display) {
    use std::io::Write;
    _ = writeln!(std::io::stdout(), "[{phase}] {what}");
}

pub fn warn(what: impl std::fmt::Display) {
    eprintln!("warning: {}", super::text::message(&what.to_string()));
}

/// The narrowest column of a table, without the space after it.
const COLUMN_MIN: usize = 9;

/// Columns aligned by three spaces, as upstream does.
pub fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].len())
            .max()
            .unwrap_or(0)
            .max(COLUMN_MIN)
    };
    let widths: Vec<usize> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let cells: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.clone() + &" ".repeat(width.saturating_sub(cell.chars().count())))
            .collect();
        format!("{}\n", cells.join("   ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// One unit, rounded down, as kubectl's ages: `364d`, `9y`; `<invalid>` once it is over.
pub fn short_duration(left: SignedDuration) -> String {
    const MINUTE: i64 = 60;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;
    match left.as_secs() {
        seconds if seconds < -1 => "<invalid>".to_owned(),
        seconds if seconds < 0 => "0s".to_owned(),
        seconds if seconds < MINUTE => format!("{seconds}s"),
        seconds if seconds < HOUR => format!("{}m", seconds / MINUTE),
        seconds if seconds < DAY => format!("{}h", seconds / HOUR),
        seconds if seconds < 365 * DAY => format!("{}d", seconds / DAY),
        seconds => format!("{}y", seconds / DAY / 365),
    }
}
