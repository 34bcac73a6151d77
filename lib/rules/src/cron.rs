//! Cron schedules: five fields, a descriptor such as `@hourly`, or `@every 5m`. Validation and the CronJob controller
//! use this one parser, so every accepted schedule runs.
//!
//! If both day fields are restricted, either may match. Local times skipped by daylight saving time never match.

use std::time::Duration;

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

/// Why a schedule is invalid. The texts are upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CronError {
    #[error("unknown time zone {0}")]
    TimeZone(String),
    #[error("provided bad location {0}: unknown time zone {0}")]
    Location(String),
    #[error("failed to parse duration {0}: {1}")]
    Duration(String, String),
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    #[error("expected exactly 5 fields, found {0}: [{1}]")]
    FieldCount(usize, String),
    #[error("too many slashes: {0}")]
    Slashes(String),
    #[error("too many hyphens: {0}")]
    Hyphens(String),
    #[error("beginning of range ({0}) below minimum ({1}): {2}")]
    BelowMinimum(usize, usize, String),
    #[error("end of range ({0}) above maximum ({1}): {2}")]
    AboveMaximum(usize, usize, String),
    #[error("beginning of range ({0}) beyond end of range ({1}): {2}")]
    Reversed(usize, usize, String),
    #[error("step of range should be a positive number: {0}")]
    ZeroStep(String),
    #[error("negative number ({0}) not allowed: {1}")]
    Negative(i64, String),
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {0:?}: invalid syntax")]
    NotANumber(String),
}

/// No schedule is searched further than this: one that names the 30th of February never matches.
const YEARS_MAX: i16 = 5;

/// When a job is due.
#[derive(Clone, Debug, PartialEq)]
pub enum Schedule {
    /// At all minutes that match.
    Fields(Box<Fields>),
    /// At a fixed interval of whole seconds.
    Every(Duration),
}

/// The minutes that match, as sets of bits.
#[derive(Clone, Debug, PartialEq)]
pub struct Fields {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Whether either day field was `*`: then both must match.
    any_day: bool,
    zone: TimeZone,
}

/// The range of a field and the names of its values.
struct Kind {
    min: usize,
    max: usize,
    words: &'static [&'static str],
}

const MINUTE: Kind = Kind {
    min: 0,
    max: 59,
    words: &[],
};
const HOUR: Kind = Kind {
    min: 0,
    max: 23,
    words: &[],
};
const DAY: Kind = Kind {
    min: 1,
    max: 31,
    words: &[],
};
const MONTH: Kind = Kind {
    min: 1,
    max: 12,
    words: &[
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
    ],
};
const WEEKDAY: Kind = Kind {
    min: 0,
    max: 6,
    words: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
};

/// Parses a schedule. Its time zone is that of a `TZ=` or `CRON_TZ=` prefix, else `zone`, else the machine's.
///
/// # Errors
/// The first mistake in the schedule or time zone.
pub fn parse(text: &str, zone: Option<&str>) -> Result<Schedule, CronError> {
    let prefixed = text.strip_prefix("TZ=").or_else(|| text.strip_prefix("CRON_TZ="));
    let (zone, text) = match (prefixed, zone) {
        (Some(rest), _) => {
            let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
            (
                TimeZone::get(name).map_err(|_| CronError::Location(name.into()))?,
                rest.trim(),
            )
        }
        (None, Some(name)) => (
            TimeZone::get(name).map_err(|_| CronError::TimeZone(name.into()))?,
            text,
        ),
        (None, None) => (TimeZone::system(), text),
    };
    if let Some(interval) = text.strip_prefix("@every ") {
        let nanos =
            crate::time::parse_duration(interval).map_err(|why| CronError::Duration(text.into(), why))?;
        return Ok(Schedule::Every(Duration::from_secs(
            (nanos / 1_000_000_000).max(1).unsigned_abs(),
        )));
    }
    let fields = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ if text.starts_with('@') => return Err(CronError::Descriptor(text.into())),
        _ => text,
    };
    let parts: Vec<&str> = fields.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = parts[..] else {
        return Err(CronError::FieldCount(parts.len(), parts.join(" ")));
    };
    Ok(Schedule::Fields(Box::new(Fields {
        minutes: field(minute, &MINUTE)?,
        hours: field(hour, &HOUR)?,
        days: field(day, &DAY)?,
        months: field(month, &MONTH)?,
        weekdays: field(weekday, &WEEKDAY)?,
        any_day: [day, weekday].into_iter().any(is_any),
        zone,
    })))
}

/// Whether a field restricts nothing; `*/2` does.
fn is_any(text: &str) -> bool {
    text.split(',')
        .any(|part| matches!(part, "*" | "?" | "*/1" | "?/1"))
}

/// A list of values, ranges and steps: `*`, `5`, `1-5`, `*/15`, `mon-fri`, `1,2,3`.
fn field(text: &str, kind: &Kind) -> Result<u64, CronError> {
    let mut bits = 0;
    for part in text.split(',').filter(|part| !part.is_empty()) {
        bits |= range(part, kind)?;
    }
    Ok(bits)
}

fn range(text: &str, kind: &Kind) -> Result<u64, CronError> {
    let (span, step) = text
        .split_once('/')
        .map_or((text, None), |(span, step)| (span, Some(step)));
    let (first, last) = match span.split('-').collect::<Vec<_>>()[..] {
        ["*" | "?", ..] => (kind.min, kind.max),
        // `5/15` means from 5 on.
        [first] if step.is_some() => (value(first, kind)?, kind.max),
        [only] => (value(only, kind)?, value(only, kind)?),
        [first, last] => (value(first, kind)?, value(last, kind)?),
        _ => return Err(CronError::Hyphens(text.into())),
    };
    let step = match step {
        Some(step) if step.contains('/') => return Err(CronError::Slashes(text.into())),
        Some(step) => number(step)?,
        None => 1,
    };
    if first < kind.min {
        Err(CronError::BelowMinimum(first, kind.min, text.into()))
    } else if last > kind.max {
        Err(CronError::AboveMaximum(last, kind.max, text.into()))
    } else if first > last {
        Err(CronError::Reversed(first, last, text.into()))
    } else if step == 0 {
        Err(CronError::ZeroStep(text.into()))
    } else {
        Ok((first..=last)
            .step_by(step)
            .fold(0, |bits, value| bits | 1 << value))
    }
}

fn value(text: &str, kind: &Kind) -> Result<usize, CronError> {
    let named = kind.words.iter().position(|word| word.eq_ignore_ascii_case(text));
    named.map_or_else(|| number(text), |at| Ok(kind.min + at))
}

fn number(text: &str) -> Result<usize, CronError> {
    let number: i64 = text.parse().map_err(|_| CronError::NotANumber(text.into()))?;
    usize::try_from(number).map_err(|_| CronError::Negative(number, text.into()))
}

fn has(bits: u64, value: impl Into<i64>) -> bool {
    bits >> value.into() & 1 == 1
}

impl Schedule {
    /// The first time it is due after `after`.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match self {
            Schedule::Every(pause) => {
                let whole = Timestamp::from_second(after.as_second()).ok()?;
                whole.checked_add(*pause).ok()
            }
            Schedule::Fields(fields) => fields.next(after),
        }
    }
}

impl Fields {
    fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let local = after.to_zoned(self.zone.clone());
        let mut date = local.date();
        let last_year = date.year().saturating_add(YEARS_MAX);
        while date.year() <= last_year {
            if !has(self.months, date.month()) {
                date = date.last_of_month().tomorrow().ok()?;
                continue;
            }
            if self.is_day(date)
                && let Some(due) = self.on(date, after)
            {
                return Some(due);
            }
            date = date.tomorrow().ok()?;
        }
        None
    }

    fn is_day(&self, date: Date) -> bool {
        let in_month = has(self.days, date.day());
        let in_week = has(self.weekdays, date.weekday().to_sunday_zero_offset());
        if self.any_day {
            in_month && in_week
        } else {
            in_month || in_week
        }
    }

    /// The first matching time of a day after `after`. Hours are walked in real time, so that those of a day that
    /// has 23 or 25 come in order.
    fn on(&self, date: Date, after: Timestamp) -> Option<Timestamp> {
        let midnight = self.zone.to_zoned(date.to_datetime(Time::midnight())).ok()?;
        let mut hour = midnight.clone();
        while hour.date() == date {
            if has(self.hours, hour.hour()) {
                let minutes = (0..60_i8).filter(|minute| has(self.minutes, *minute));
                let times = minutes.filter_map(|minute| hour.checked_add(i64::from(minute).minutes()).ok());
                let mut due = times.map(|time| time.timestamp()).filter(|time| *time > after);
                if let Some(due) = due.next() {
                    return Some(due);
                }
            }
            hour = hour.checked_add(1.hour()).ok()?;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(schedule: &str, zone: &str, after: &str) -> Option<String> {
        let schedule = parse(schedule, Some(zone)).unwrap();
        schedule.next(after.parse().unwrap()).map(|at| at.to_string())
    }

    #[test]
    fn the_next_time() {
        let table = [
            ("* * * * *", "UTC", "2026-01-31T23:59:00Z", "2026-02-01T00:00:00Z"),
            (
                "*/15 * * * *",
                "UTC",
                "2026-01-01T10:16:01Z",
                "2026-01-01T10:30:00Z",
            ),
            (
                "5/20 3 * * *",
                "UTC",
                "2026-01-01T03:45:00Z",
                "2026-01-02T03:05:00Z",
            ),
            (
                "0 9-17/4 * * mon-fri",
                "UTC",
                "2026-01-02T17:30:00Z",
                "2026-01-05T09:00:00Z",
            ),
            // Both day fields restricted: either will do (the 13th, or a Friday).
            (
                "0 0 13 * 5",
                "UTC",
                "2026-01-10T00:00:00Z",
                "2026-01-13T00:00:00Z",
            ),
            (
                "0 0 29 2 *",
                "UTC",
                "2026-01-01T00:00:00Z",
                "2028-02-29T00:00:00Z",
            ),
            ("@monthly", "UTC", "2026-12-05T00:00:00Z", "2027-01-01T00:00:00Z"),
            (
                "@every 90s",
                "UTC",
                "2026-01-01T00:00:00.5Z",
                "2026-01-01T00:01:30Z",
            ),
            (
                "30 8 * * *",
                "Europe/Berlin",
                "2026-07-01T07:00:00Z",
                "2026-07-02T06:30:00Z",
            ),
            // 02:30 does not exist on the night the clock goes forward.
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2026-03-29T00:00:00Z",
                "2026-03-30T00:30:00Z",
            ),
        ];
        for (schedule, zone, after, expected) in table {
            assert_eq!(
                next(schedule, zone, after).as_deref(),
                Some(expected),
                "{schedule} in {zone}"
            );
        }
        assert_eq!(next("0 0 30 2 *", "UTC", "2026-01-01T00:00:00Z"), None);
    }

    #[test]
    fn mistakes_are_named() {
        let table = [
            ("* * * *", "found 4"),
            ("60 * * * *", "above maximum (59)"),
            ("* * 0 * *", "below minimum (1)"),
            ("5-1 * * * *", "beyond end of range"),
            ("*/0 * * * *", "positive number"),
            ("a * * * *", "failed to parse int from a"),
            ("@every never", "duration"),
        ];
        for (schedule, expected) in table {
            let error = parse(schedule, Some("UTC")).unwrap_err().to_string();
            assert!(error.contains(expected), "{schedule}: {error}");
        }
        assert!(parse("* * * * *", Some("Nowhere/Land")).is_err());
    }

    #[test]
    fn accepts_empty_list_items_and_time_zone_prefixes() {
        let after = "2026-01-01T00:00:00Z";
        assert_eq!(
            next("0,30, * * * *", "UTC", after).unwrap(),
            "2026-01-01T00:30:00Z"
        );
        assert_eq!(
            next("CRON_TZ=Europe/Berlin 0 8 * * *", "UTC", after).unwrap(),
            "2026-01-01T07:00:00Z"
        );
    }

    #[test]
    fn time_zones_are_available_without_tzdata() {
        let bundled = jiff::tz::TimeZoneDatabase::bundled();
        for name in ["UTC", "Europe/Berlin"] {
            assert_eq!(bundled.get(name).unwrap().iana_name(), Some(name));
        }
    }
}
