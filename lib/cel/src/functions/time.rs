//! Parts of times and durations. Times are read in UTC unless a zone is named.

use jiff::tz::TimeZone;

use super::{Cost, Row, text};
use crate::budget::EvaluateError;
use crate::evaluate::no_overload;
use crate::timestamp::{Civil, Time, parse_offset};
use crate::value::Value;

type Outcome = Result<Value, EvaluateError>;

pub(crate) const FUNCTIONS: &[Row] = &[
    (".getFullYear(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| civil.year)
    }),
    (".getFullYear(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| civil.year)
    }),
    (".getMonth(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| i64::from(civil.at.month()) - 1)
    }),
    (".getMonth(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| i64::from(civil.at.month()) - 1)
    }),
    (".getDate(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| civil.at.day().into())
    }),
    (".getDate(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| civil.at.day().into())
    }),
    (".getDayOfMonth(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| i64::from(civil.at.day()) - 1)
    }),
    (".getDayOfMonth(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| i64::from(civil.at.day()) - 1)
    }),
    (".getDayOfWeek(timestamp) int", Cost::Step, |args, _| {
        part(args, day_of_week)
    }),
    (".getDayOfWeek(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, day_of_week)
    }),
    (".getDayOfYear(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| i64::from(civil.at.day_of_year()) - 1)
    }),
    (".getDayOfYear(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| i64::from(civil.at.day_of_year()) - 1)
    }),
    (".getHours(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| civil.at.hour().into())
    }),
    (".getHours(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| civil.at.hour().into())
    }),
    (".getMinutes(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| civil.at.minute().into())
    }),
    (".getMinutes(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| civil.at.minute().into())
    }),
    (".getSeconds(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| civil.at.second().into())
    }),
    (".getSeconds(timestamp, string) int", Cost::Parse, |args, _| {
        part(args, |civil| civil.at.second().into())
    }),
    (".getMilliseconds(timestamp) int", Cost::Step, |args, _| {
        part(args, |civil| civil.at.millisecond().into())
    }),
    (
        ".getMilliseconds(timestamp, string) int",
        Cost::Parse,
        |args, _| part(args, |civil| civil.at.millisecond().into()),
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

fn day_of_week(civil: &Civil) -> i64 {
    civil.at.weekday().to_sunday_zero_offset().into()
}

/// The zone is a name, or an offset such as `-07:00`.
fn part(args: &[Value], of: fn(&Civil) -> i64) -> Outcome {
    let at = Time::of(&args[0]).ok_or_else(no_overload)?;
    let zone = args.get(1).map_or(Ok(""), text)?;
    let civil = match zone {
        "" => Some(at.at_offset(0)),
        _ if zone.contains(':') => parse_offset(zone).map(|offset_s| at.at_offset(offset_s)),
        _ => TimeZone::get(zone).ok().map(|zone| at.in_zone(&zone)),
    };
    let civil = civil.ok_or_else(|| EvaluateError::new(format!("unknown time zone {zone}")))?;
    Ok(Value::Int(of(&civil)))
}

fn whole(args: &[Value], unit: i64) -> Outcome {
    match args {
        [Value::Duration(nanos)] => Ok(Value::Int(nanos / unit)),
        _ => Err(no_overload()),
    }
}
