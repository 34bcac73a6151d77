//! Parts of times and durations. Times are read in UTC unless a zone is named.

use jiff::Zoned;
use jiff::tz::{Offset, TimeZone};

use super::{Cost, Row, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    (".getFullYear(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| at.year().into())
    }),
    (".getFullYear(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| at.year().into())
    }),
    (".getMonth(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| i64::from(at.month()) - 1)
    }),
    (".getMonth(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| i64::from(at.month()) - 1)
    }),
    (".getDate(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| at.day().into())
    }),
    (".getDate(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| at.day().into())
    }),
    (".getDayOfMonth(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| i64::from(at.day()) - 1)
    }),
    (".getDayOfMonth(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| i64::from(at.day()) - 1)
    }),
    (".getDayOfWeek(timestamp) int", Cost::Step, |args, _| {
        part(args, day_of_week)
    }),
    (".getDayOfWeek(timestamp, string) int", Cost::Step, |args, _| {
        part(args, day_of_week)
    }),
    (".getDayOfYear(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| i64::from(at.day_of_year()) - 1)
    }),
    (".getDayOfYear(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| i64::from(at.day_of_year()) - 1)
    }),
    (".getHours(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| at.hour().into())
    }),
    (".getHours(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| at.hour().into())
    }),
    (".getMinutes(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| at.minute().into())
    }),
    (".getMinutes(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| at.minute().into())
    }),
    (".getSeconds(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| at.second().into())
    }),
    (".getSeconds(timestamp, string) int", Cost::Step, |args, _| {
        part(args, |at| at.second().into())
    }),
    (".getMilliseconds(timestamp) int", Cost::Step, |args, _| {
        part(args, |at| at.millisecond().into())
    }),
    (
        ".getMilliseconds(timestamp, string) int",
        Cost::Step,
        |args, _| part(args, |at| at.millisecond().into()),
    ),
    (".getHours(duration) int", Cost::Step, |args, _| {
        whole(args, 3_600_000_000_000)
    }),
    (".getMinutes(duration) int", Cost::Step, |args, _| {
        whole(args, 60_000_000_000)
    }),
    (".getSeconds(duration) int", Cost::Step, |args, _| {
        whole(args, 1_000_000_000)
    }),
    (".getMilliseconds(duration) int", Cost::Step, |args, _| {
        whole(args, 1_000_000)
    }),
];

fn day_of_week(at: &Zoned) -> i64 {
    at.weekday().to_sunday_zero_offset().into()
}

fn part(args: &[Value], of: fn(&Zoned) -> i64) -> Outcome {
    let Value::Timestamp(at) = &args[0] else {
        return Err(no_overload());
    };
    let zone = match args.get(1) {
        None => TimeZone::UTC,
        Some(name) => zone(text(name)?)?,
    };
    Ok(Value::Int(of(&at.to_zoned(zone))))
}

/// A zone by name, or by its distance: `-07:00`, `05:30`.
fn zone(name: &str) -> Result<TimeZone, EvaluateError> {
    let unknown = || EvaluateError::new(format!("unknown time zone {name}"));
    let Some((hours, minutes)) = name.split_once(':') else {
        return TimeZone::get(name).map_err(|_| unknown());
    };
    let sign = if hours.starts_with('-') { -1 } else { 1 };
    let hours: i32 = hours
        .trim_start_matches(['-', '+'])
        .parse()
        .map_err(|_| unknown())?;
    let minutes: i32 = minutes.parse().map_err(|_| unknown())?;
    let seconds = hours
        .checked_mul(3600)
        .and_then(|seconds| seconds.checked_add(minutes.checked_mul(60)?));
    let offset = Offset::from_seconds(sign * seconds.ok_or_else(unknown)?).map_err(|_| unknown())?;
    Ok(TimeZone::fixed(offset))
}

fn whole(args: &[Value], unit: i64) -> Outcome {
    match args {
        [Value::Duration(nanos)] => Ok(Value::Int(nanos / unit)),
        _ => Err(no_overload()),
    }
}
