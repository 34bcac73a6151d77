//! Timestamps as Go has them: of any year that RFC 3339 can write, and with the offset in which they were written.
//!
//! [`Value::Timestamp`] holds neither an offset nor the last day of 9999. Such a time is a [`Value::Struct`] with the name of the
//! timestamp type, whose fields no expression can name. Only this module knows the two forms.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use keelson_machinery::time;

use crate::budget::EvaluateError;
use crate::value::{Struct, Value};

const TYPE_NAME: &str = "google.protobuf.Timestamp";
const FIELDS: [&str; 3] = ["@seconds", "@nanos", "@offset"];
const SECOND: i128 = 1_000_000_000;
/// The calendar repeats after 400 years, with its weekdays.
const CYCLE_YEARS: i64 = 400;
const CYCLE: i128 = 146_097 * 86_400 * SECOND;
/// The Unix seconds of the years 1 to 9999, which conversions and arithmetic may produce.
const SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    /// Since the Unix epoch.
    pub nanos: i128,
    offset_s: i64,
}

/// A time on the calendar. `at` may be whole cycles before it, so its year is not the real one.
pub(crate) struct Civil {
    pub year: i64,
    pub at: DateTime,
}

impl Time {
    pub(crate) fn of(value: &Value) -> Option<Self> {
        match value {
            Value::Timestamp(at) => Some(Self {
                nanos: at.as_nanosecond(),
                offset_s: 0,
            }),
            Value::Struct(wide) if &*wide.name == TYPE_NAME => match FIELDS.map(|name| wide.fields.get(name))
            {
                [
                    Some(Value::Int(seconds)),
                    Some(Value::Int(nanos)),
                    Some(Value::Int(offset_s)),
                ] => Some(Self {
                    nanos: i128::from(*seconds) * SECOND + i128::from(*nanos),
                    offset_s: *offset_s,
                }),
                _ => None,
            },
            _ => None,
        }
    }

    pub(crate) fn from_seconds(seconds: i64) -> Self {
        Self {
            nanos: i128::from(seconds) * SECOND,
            offset_s: 0,
        }
    }

    /// Parses RFC 3339, in the equivalent year between 2000 and 2399.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (year, rest) = text.split_at_checked(4)?;
        let year: i64 = year.parse().ok().filter(|_| !year.starts_with(['+', '-']))?;
        let near = 2000 + year % CYCLE_YEARS;
        let at = time::parse(&format!("{near}{rest}")).ok()?;
        let offset_s = match rest.ends_with('Z') {
            true => 0,
            false => parse_offset(rest.get(rest.len() - "+00:00".len()..)?)?,
        };
        let nanos = at.as_nanosecond() + i128::from((year - near) / CYCLE_YEARS) * CYCLE;
        Some(Self { nanos, offset_s })
    }

    pub(crate) fn seconds(self) -> i64 {
        self.nanos.div_euclid(SECOND) as i64
    }

    pub(crate) fn in_utc(self) -> Self {
        Self { offset_s: 0, ..self }
    }

    pub(crate) fn shifted(self, nanos: i128) -> Self {
        Self {
            nanos: self.nanos + nanos,
            ..self
        }
    }

    /// The value, if the time is in the years 1 to 9999.
    pub(crate) fn checked(self) -> Result<Value, EvaluateError> {
        match SECONDS.contains(&self.seconds()) {
            true => Ok(self.into_value()),
            false => Err(EvaluateError::new("timestamp overflow")),
        }
    }

    pub(crate) fn into_value(self) -> Value {
        let nanos = self.nanos.rem_euclid(SECOND) as i32;
        if let (0, Ok(at)) = (self.offset_s, Timestamp::new(self.seconds(), nanos)) {
            return Value::Timestamp(at);
        }
        let numbers = [self.seconds(), nanos.into(), self.offset_s].map(Value::Int);
        Value::Struct(Arc::new(Struct {
            name: TYPE_NAME.into(),
            fields: FIELDS.map(Arc::from).into_iter().zip(numbers).collect(),
        }))
    }

    pub(crate) fn in_zone(self, zone: &TimeZone) -> Civil {
        // The rules of every zone repeat from 2400 on, and no zone has any before the year 0.
        let cycles = match self.nanos / CYCLE {
            cycles @ 3.. => cycles - 2,
            cycles @ ..-6 => cycles + 6,
            _ => 0,
        };
        let near =
            Timestamp::from_nanosecond(self.nanos - cycles * CYCLE).expect("a time before the year 3200");
        let at = zone.to_datetime(near);
        Civil {
            year: i64::from(at.year()) + cycles as i64 * CYCLE_YEARS,
            at,
        }
    }

    pub(crate) fn at_offset(self, offset_s: i64) -> Civil {
        self.shifted(i128::from(offset_s) * SECOND)
            .in_zone(&TimeZone::fixed(Offset::UTC))
    }
}

/// The seconds of an offset such as `-07:00` or `5:30`.
pub(crate) fn parse_offset(text: &str) -> Option<i64> {
    let (hours, minutes) = text.split_once(':')?;
    let sign = if hours.starts_with('-') { -1 } else { 1 };
    let (hours, minutes): (i32, i32) = (hours.parse().ok()?, minutes.parse().ok()?);
    Some((i64::from(hours) * 60 + sign * i64::from(minutes)) * 60)
}

/// RFC 3339, with as many fractional digits as are needed.
impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Civil { year, at } = self.at_offset(self.offset_s);
        write!(f, "{year:04}{}", at.strftime("-%m-%dT%H:%M:%S%.f"))?;
        let (sign, minutes) = (
            if self.offset_s < 0 { '-' } else { '+' },
            self.offset_s.abs() / 60,
        );
        match minutes {
            0 => f.write_str("Z"),
            _ => write!(f, "{sign}{:02}:{:02}", minutes / 60, minutes % 60),
        }
    }
}
