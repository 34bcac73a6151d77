//! Parses duration flags.

use std::time::Duration;

/// Parses a non-negative Go duration such as `40s` or `1m30s`.
pub fn parse(text: &str) -> Result<Duration, String> {
    keelson_rules::time::parse_std_duration(text).map_err(|error| format!("invalid duration: {error}"))
}

/// Parses the interval of periodic work. It is at least one second, so that 0 cannot cause a busy loop.
pub fn parse_interval(text: &str) -> Result<Duration, String> {
    parse(text).map(|interval| interval.max(Duration::from_secs(1)))
}
