//! Timestamps as Go has them: a [`WideTime`] with the offset in which it was written.
//!
//! [`Value::Timestamp`] holds neither an offset nor the last day of 9999. Such a time is a [`Value::Struct`] with the name of the
//! timestamp type, whose fields no expression can name. Only this module knows the two forms.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use keelson_machinery::time::WideTime;

use crate::budget::EvaluateError;
use crate::value::{Struct, Value};

const TYPE_NAME: &str = "google.protobuf.Timestamp";
const FIELDS: [&str; 3] = ["@seconds", "@nanos", "@offset"];
const SECOND: i128 = 1_000_000_000;
/// Time zones are looked up in an equivalent year that jiff can hold. The calendar repeats with its weekdays.
const CYCLE_YEARS: i64 = 400;
const CYCLE_S: i64 = 146_097 * 86_400;
/// The Unix seconds of the years 1 to 9999, which conversions and arithmetic may produce.
const SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    pub at: WideTime,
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
                at: WideTime::new(at.as_second(), at.subsec_nanosecond()),
                offset_s: 0,
            }),
            Value::Struct(wide) if &*wide.name == TYPE_NAME => match FIELDS.map(|name| wide.fields.get(name))
            {
                [
                    Some(Value::Int(seconds)),
                    Some(Value::Int(nanos)),
                    Some(Value::Int(offset_s)),
                ] => Some(Self {
                    at: WideTime::new(*seconds, *nanos as i32),
                    offset_s: *offset_s,
                }),
                _ => None,
            },
            _ => None,
        }
    }

    pub(crate) fn from_seconds(seconds: i64) -> Self {
        Self {
            at: WideTime::new(seconds, 0),
            offset_s: 0,
        }
    }

    /// Parses RFC 3339.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let at = WideTime::parse(text).ok()?;
        let offset_s = match text.ends_with('Z') {
            true => 0,
            false => parse_offset(text.get(text.len() - "+00:00".len()..)?)?,
        };
        Some(Self { at, offset_s })
    }

    /// Since the Unix epoch.
    pub(crate) fn nanos(self) -> i128 {
        i128::from(self.at.seconds()) * SECOND + i128::from(self.at.nanos())
    }

    /// Whether this is the zero of Go's type, the start of the year 1.
    pub(crate) fn is_zero(self) -> bool {
        self.at == WideTime::new(*SECONDS.start(), 0)
    }

    pub(crate) fn in_utc(self) -> Self {
        Self { offset_s: 0, ..self }
    }

    pub(crate) fn shifted(self, nanos: i128) -> Self {
        let nanos = self.nanos() + nanos;
        let at = WideTime::new(nanos.div_euclid(SECOND) as i64, nanos.rem_euclid(SECOND) as i32);
        Self { at, ..self }
    }

    /// The value, if the time is in the years 1 to 9999.
    pub(crate) fn checked(self) -> Result<Value, EvaluateError> {
        match SECONDS.contains(&self.at.seconds()) {
            true => Ok(self.into_value()),
            false => Err(EvaluateError::new("timestamp overflow")),
        }
    }

    pub(crate) fn into_value(self) -> Value {
        let (seconds, nanos) = (self.at.seconds(), self.at.nanos());
        if let (0, Ok(at)) = (self.offset_s, Timestamp::new(seconds, nanos)) {
            return Value::Timestamp(at);
        }
        let numbers = [seconds, nanos.into(), self.offset_s].map(Value::Int);
        Value::Struct(Arc::new(Struct {
            name: TYPE_NAME.into(),
            fields: FIELDS.map(Arc::from).into_iter().zip(numbers).collect(),
        }))
    }

    pub(crate) fn in_zone(self, zone: &TimeZone) -> Civil {
        // The rules of every zone repeat from 2400 on, and no zone has any before the year 0.
        let cycles = match self.at.seconds() / CYCLE_S {
            cycles @ 3.. => cycles - 2,
            cycles @ ..-6 => cycles + 6,
            _ => 0,
        };
        let near = WideTime::new(self.at.seconds() - cycles * CYCLE_S, self.at.nanos());
        let at = zone.to_datetime(near.nearest());
        Civil {
            year: i64::from(at.year()) + cycles * CYCLE_YEARS,
            at,
        }
    }

    pub(crate) fn at_offset(self, offset_s: i64) -> Civil {
        self.shifted(i128::from(offset_s) * SECOND)
            .in_zone(&TimeZone::UTC)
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
