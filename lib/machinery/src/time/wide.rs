//! Times of Go's range. jiff's range ends on 30 December 9999, a day before the usual way to write "never".

use jiff::Timestamp;
use jiff::tz::Offset;

use super::{TimeError, rfc3339};

/// The Gregorian calendar repeats after this period, so jiff can do the calendar's arithmetic for any year.
const CYCLE_YEARS: i64 = 400;
const CYCLE_S: i64 = 146_097 * 86_400;
const NANOS_PER_SECOND: i32 = 1_000_000_000;
/// From the start of year 0 to the start of year 10000.
const FOUR_DIGIT_YEARS_S: std::ops::Range<i64> = -62_167_219_200..253_402_300_800;

/// Any time that upstream can store: a protobuf message holds 64 bits of seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WideTime {
    seconds: i64,
    nanos: i32,
}

impl WideTime {
    /// From Unix time. `nanos` may be negative, or more than a second.
    pub fn new(seconds: i64, nanos: i32) -> Self {
        Self {
            seconds: seconds.saturating_add(nanos.div_euclid(NANOS_PER_SECOND).into()),
            nanos: nanos.rem_euclid(NANOS_PER_SECOND),
        }
    }

    /// Reads an RFC 3339 time of any offset and precision.
    pub fn parse(text: &str) -> Result<Self, TimeError> {
        rfc3339::parse(text, false)
    }

    /// Reads a `metav1.MicroTime`, which has exactly six fractional digits.
    pub fn parse_micro(text: &str) -> Result<Self, TimeError> {
        rfc3339::parse(text, true)
    }

    /// As [`Self::parse`], but the year may be negative or have any number of digits, as in a stored time.
    pub fn parse_any_year(text: &str) -> Option<Self> {
        let (year, rest) = text.split_at(text.get(1..)?.find('-')? + 1);
        let year: i64 = year.parse().ok()?;
        let similar = Self::parse(&format!("{:04}{rest}", year.rem_euclid(CYCLE_YEARS))).ok()?;
        let shift_s = i128::from(year.div_euclid(CYCLE_YEARS)) * i128::from(CYCLE_S);
        let seconds = i64::try_from(i128::from(similar.seconds) + shift_s).ok()?;
        Some(Self { seconds, ..similar })
    }

    /// Whole seconds of Unix time, rounded down.
    pub fn seconds(self) -> i64 {
        self.seconds
    }

    /// Nanoseconds after [`Self::seconds`].
    pub fn nanos(self) -> i32 {
        self.nanos
    }

    /// Whether its year in UTC is from 0 to 9999. Go clients cannot read other times in JSON.
    pub fn is_rfc3339(self) -> bool {
        FOUR_DIGIT_YEARS_S.contains(&self.seconds)
    }

    /// The same time, or the nearer end of jiff's range. Use only checked arithmetic on it.
    pub fn nearest(self) -> Timestamp {
        let end = if self.seconds < 0 {
            Timestamp::MIN
        } else {
            Timestamp::MAX
        };
        Timestamp::new(self.seconds, self.nanos).unwrap_or(end)
    }

    /// The text of a `metav1.Time`.
    pub fn format(self) -> String {
        self.format_with("")
    }

    /// The text of a `metav1.MicroTime`.
    pub fn format_micro(self) -> String {
        self.format_with(&format!(".{:06}", self.nanos / 1_000))
    }

    /// The year before year 0 is `-001`, as releases up to 0.5.0 have stored it.
    fn format_with(self, fraction: &str) -> String {
        let similar =
            Timestamp::from_second(self.seconds.rem_euclid(CYCLE_S)).expect("one cycle is in range");
        let similar = Offset::UTC.to_datetime(similar);
        let year = i64::from(similar.year()) + self.seconds.div_euclid(CYCLE_S) * CYCLE_YEARS;
        format!("{year:04}{}{fraction}Z", similar.strftime("-%m-%dT%H:%M:%S"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time;

    #[test]
    fn any_second_is_written_and_read_back() {
        for (seconds, text, is_rfc3339) in [
            (i64::MIN, "-292277022657-01-27T08:29:52Z", false),
            (-62_167_219_201, "-001-12-31T23:59:59Z", false),
            (-62_167_219_200, "0000-01-01T00:00:00Z", true),
            (-1, "1969-12-31T23:59:59Z", true),
            (951_782_400, "2000-02-29T00:00:00Z", true),
            (253_402_300_799, "9999-12-31T23:59:59Z", true),
            (253_402_300_800, "10000-01-01T00:00:00Z", false),
            (i64::MAX, "292277026596-12-04T15:30:07Z", false),
        ] {
            let time = WideTime::new(seconds, 0);
            assert_eq!((time.format().as_str(), time.is_rfc3339()), (text, is_rfc3339));
            assert_eq!(WideTime::parse_any_year(text), Some(time));
            assert_eq!(WideTime::parse(text).ok(), is_rfc3339.then_some(time));
        }
        for text in [
            "",
            "-",
            "é-01",
            "292277026597-01-01T00:00:00Z",
            "10100-02-29T00:00:00Z",
        ] {
            assert_eq!(WideTime::parse_any_year(text), None, "{text}");
        }
    }

    #[test]
    fn agrees_with_jiff_within_its_range() {
        for seconds in (FOUR_DIGIT_YEARS_S.start..Timestamp::MAX.as_second()).step_by(77_777_777) {
            let time = WideTime::new(seconds, 123_456_000);
            assert_eq!(time.format_micro().parse().ok(), Some(time.nearest()));
            assert_eq!(WideTime::parse_micro(&time.format_micro()), Ok(time));
        }
    }

    #[test]
    fn last_day_is_later_than_any_other() {
        for text in ["9999-12-31T23:59:59.999999Z", "9999-12-31T23:59:59-23:00"] {
            assert_eq!(time::parse(text), Ok(Timestamp::MAX));
        }
        assert_eq!(WideTime::new(i64::MIN, -1).nearest(), Timestamp::MIN);
    }
}
