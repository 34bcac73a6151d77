//! Parses RFC 3339 times with the grammar and error texts of Go's `time.Parse`, which is stricter than jiff.

use std::ops::RangeInclusive;

use jiff::civil::{self, Date};

use super::WideTime;

/// Why a time cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimeError {
    #[error("parsing time {text:?} as {layout:?}: cannot parse {rest:?} as {expected:?}")]
    Syntax {
        text: String,
        layout: &'static str,
        rest: String,
        expected: &'static str,
    },
    #[error("parsing time {text:?}: {part} out of range")]
    Range { text: String, part: &'static str },
    #[error("parsing time {text:?}: extra text: {rest:?}")]
    Trailing { text: String, rest: String },
}

/// With `micro`, the seconds must have exactly six fractional digits.
pub(super) fn parse(text: &str, micro: bool) -> Result<WideTime, TimeError> {
    let mut reader = Reader {
        text,
        rest: text,
        micro,
    };
    let year = reader.number("", "2006", "year", 0..=9999)?;
    let month = reader.number("-", "01", "month", 1..=12)?;
    let day = reader.number("-", "02", "day", 0..=99)?;
    let hour = reader.number("T", "15", "hour", 0..=23)?;
    let minute = reader.number(":", "04", "minute", 0..=59)?;
    let second = reader.number(":", "05", "second", 0..=59)?;
    let nanosecond = reader.fraction()?;
    let offset_s = reader.offset()?;
    if !reader.rest.is_empty() {
        return Err(TimeError::Trailing {
            text: text.to_owned(),
            rest: reader.rest.to_owned(),
        });
    }
    let date = Date::new(year as i16, month as i8, day as i8).map_err(|_| reader.out_of_range("day"))?;
    let midnight_s = date.duration_since(civil::date(1970, 1, 1)).as_secs();
    let since_midnight_s = (hour * 60 + minute) * 60 + second - offset_s;
    Ok(WideTime::new(
        midnight_s + i64::from(since_midnight_s),
        nanosecond,
    ))
}

struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
    micro: bool,
}

impl Reader<'_> {
    fn number(
        &mut self,
        separator: &'static str,
        element: &'static str,
        part: &'static str,
        range: RangeInclusive<i32>,
    ) -> Result<i32, TimeError> {
        self.rest = self
            .rest
            .strip_prefix(separator)
            .ok_or_else(|| self.expected(separator))?;
        let width = leading_digits(self.rest).min(element.len());
        // Only the hour may omit its leading zero.
        if width < element.len() - usize::from(part == "hour") {
            return Err(self.expected(element));
        }
        let (digits, rest) = self.rest.split_at(width);
        self.rest = rest;
        digits
            .parse()
            .ok()
            .filter(|value| range.contains(value))
            .ok_or_else(|| self.out_of_range(part))
    }

    fn fraction(&mut self) -> Result<i32, TimeError> {
        let digits = self.rest.strip_prefix(['.', ',']).unwrap_or("");
        let width = match (leading_digits(digits), self.micro) {
            (6.., true) => 6,
            (_, true) => return Err(self.expected(".000000")),
            (0, false) => return Ok(0),
            (width, false) => width,
        };
        self.rest = &digits[width..];
        let padded = digits[..width].bytes().chain([b'0'; 9]).take(9);
        Ok(padded.fold(0, |value, digit| value * 10 + i32::from(digit - b'0')))
    }

    /// In seconds east of UTC.
    fn offset(&mut self) -> Result<i32, TimeError> {
        if let Some(rest) = self.rest.strip_prefix('Z') {
            self.rest = rest;
            return Ok(0);
        }
        let sign = match self.rest.as_bytes() {
            [
                sign @ (b'+' | b'-'),
                b'0'..=b'9',
                b'0'..=b'9',
                b':',
                b'0'..=b'9',
                b'0'..=b'9',
                ..,
            ] => *sign,
            _ => return Err(self.expected("Z07:00")),
        };
        self.rest = &self.rest[1..];
        let hours = self.number("", "07", "time zone offset hour", 0..=24)?;
        let minutes = self.number(":", "00", "time zone offset minute", 0..=60)?;
        Ok((hours * 60 + minutes) * if sign == b'-' { -60 } else { 60 })
    }

    fn expected(&self, expected: &'static str) -> TimeError {
        let layout = if self.micro {
            "2006-01-02T15:04:05.000000Z07:00"
        } else {
            "2006-01-02T15:04:05Z07:00"
        };
        TimeError::Syntax {
            text: self.text.to_owned(),
            layout,
            rest: self.rest.to_owned(),
            expected,
        }
    }

    fn out_of_range(&self, part: &'static str) -> TimeError {
        TimeError::Range {
            text: self.text.to_owned(),
            part,
        }
    }
}

fn leading_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}
