//! `resource.Quantity`: fixed-point numbers with SI suffixes (`500m`, `1Gi`, `2e3`), canonical as upstream prints them.
//!
//! Values are kept in nano-units of 128 bits: exact for every quantity upstream can express, which rounds up
//! (away from zero) below one nano and caps what passes 128 bits.

use std::cmp::Ordering;
use std::fmt;

use serde_json::Value;

const NANO: i128 = 1_000_000_000;
/// Larger magnitudes saturate here, in nano-units.
const CAP: i128 = i128::MAX / 2;

/// How a quantity was written, and so is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `12e6`
    DecimalExponent,
    /// `12Mi`
    BinarySi,
    /// `12M`
    DecimalSi,
}

/// A parsed quantity. Equality and order are of the value, not of its form.
#[derive(Clone, Copy, Debug)]
pub struct Quantity {
    nano: i128,
    format: Format,
}

const WRONG_FORMAT: &str =
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";
const WRONG_SUFFIX: &str = "unable to parse quantity's suffix";

/// Why a quantity cannot be read. The texts are upstream's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("{WRONG_FORMAT}")]
    Format,
    #[error("{WRONG_SUFFIX}")]
    Suffix,
}

impl Quantity {
    /// Zero, decimal.
    pub const ZERO: Self = Self {
        nano: 0,
        format: Format::DecimalSi,
    };

    /// Reads a quantity.
    ///
    /// # Errors
    /// Upstream's text for a wrong form or an unknown suffix.
    pub fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|error: ParseError| error.to_string())
    }

    /// Reads a quantity that the API server has validated; unreadable text counts as zero.
    pub fn parse_or_zero(text: &str) -> Self {
        text.trim().parse().unwrap_or_default()
    }

    /// Reads a JSON string or number.
    pub fn from_json(value: &Value) -> Option<Self> {
        match value {
            Value::String(text) => text.trim().parse().ok(),
            Value::Number(number) => number.to_string().parse().ok(),
            _ => None,
        }
    }

    /// The text that the API stores for `text`: the canonical form, or `text` where upstream keeps it (`1.234`, `12E6`).
    pub fn stored_text(text: &str) -> Result<String, ParseError> {
        let literal = Literal::split(text)?;
        let quantity = literal.quantity();
        Ok(if literal.is_kept() || quantity.nano.abs() == CAP {
            text.to_owned()
        } else {
            quantity.to_string()
        })
    }

    /// Rounded away from zero to thousandths, as the amounts of a resource list are.
    #[must_use]
    pub fn rounded_to_milli(&self) -> Self {
        if self.nano.saturating_abs() >= CAP {
            return *self;
        }
        Self {
            nano: divide_up(self.nano, NANO / 1000) * (NANO / 1000),
            format: self.format,
        }
    }

    /// The product, saturating.
    #[must_use]
    pub fn times(&self, factor: i64) -> Self {
        Self {
            nano: self.nano.saturating_mul(factor.into()),
            format: self.format,
        }
    }

    /// A whole number, decimal.
    pub fn from_i64(value: i64) -> Self {
        Self {
            nano: i128::from(value) * NANO,
            format: Format::DecimalSi,
        }
    }

    /// A whole number of bytes, printed with binary suffixes.
    pub fn from_bytes(value: i64) -> Self {
        Self {
            nano: i128::from(value) * NANO,
            format: Format::BinarySi,
        }
    }

    /// Thousandths, decimal.
    pub fn from_milli(value: i64) -> Self {
        Self {
            nano: i128::from(value) * (NANO / 1000),
            format: Format::DecimalSi,
        }
    }

    /// The whole number, `None` where it has a fraction or does not fit.
    pub fn as_i64(&self) -> Option<i64> {
        if self.nano % NANO == 0 {
            i64::try_from(self.nano / NANO).ok()
        } else {
            None
        }
    }

    /// Rounded up (away from zero) to a whole number, saturating.
    pub fn value(&self) -> i64 {
        saturate(divide_up(self.nano, NANO))
    }

    /// Rounded up (away from zero) to thousandths, saturating.
    pub fn milli_value(&self) -> i64 {
        saturate(divide_up(self.nano, NANO / 1000))
    }

    /// As a float, for ratios.
    pub fn as_f64(&self) -> f64 {
        self.nano as f64 / NANO as f64
    }

    pub fn is_zero(&self) -> bool {
        self.nano == 0
    }

    /// -1, 0 or 1.
    pub fn sign(&self) -> i32 {
        self.nano.signum() as i32
    }

    /// The form it is printed in.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The sum; a zero takes the other's format, as upstream's.
    #[must_use]
    pub fn add(&self, other: &Self) -> Self {
        let format = if self.nano == 0 { other.format } else { self.format };
        Self {
            nano: self.nano.saturating_add(other.nano),
            format,
        }
    }

    /// The difference; a zero takes the other's format, as upstream's.
    #[must_use]
    pub fn sub(&self, other: &Self) -> Self {
        let format = if self.nano == 0 { other.format } else { self.format };
        Self {
            nano: self.nano.saturating_sub(other.nano),
            format,
        }
    }

    /// The negative.
    #[must_use]
    pub fn neg(&self) -> Self {
        Self {
            nano: self.nano.saturating_neg(),
            format: self.format,
        }
    }
}

impl std::str::FromStr for Quantity {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Literal::split(text).map(|literal| literal.quantity())
    }
}

impl Default for Quantity {
    fn default() -> Self {
        Self::ZERO
    }
}

impl std::iter::Sum for Quantity {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::ZERO, |sum, part| sum.add(&part))
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nano == other.nano
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nano.cmp(&other.nano)
    }
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_binary_form = self.nano.saturating_abs() >= 1024 * NANO && self.nano % NANO == 0;
        match self.format {
            Format::BinarySi if has_binary_form => self.fmt_binary(f),
            Format::DecimalExponent => self.fmt_decimal(f, true),
            _ => self.fmt_decimal(f, false),
        }
    }
}

impl Quantity {
    fn fmt_binary(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut amount = divide_up(self.nano, NANO);
        let mut times = 0;
        while times < 6 && amount % 1024 == 0 {
            amount /= 1024;
            times += 1;
        }
        write!(f, "{amount}{}", ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][times])
    }

    fn fmt_decimal(&self, f: &mut fmt::Formatter<'_>, exponent_form: bool) -> fmt::Result {
        if self.nano == 0 {
            return f.write_str("0");
        }
        let (mut amount, mut exponent) = (self.nano, -9);
        while amount % 1000 == 0 && (exponent_form || exponent < 18) {
            amount /= 1000;
            exponent += 3;
        }
        if exponent == 0 {
            write!(f, "{amount}")
        } else if exponent_form {
            write!(f, "{amount}e{exponent}")
        } else {
            let suffix = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"][(exponent / 3 + 3) as usize];
            write!(f, "{amount}{suffix}")
        }
    }
}

fn saturate(value: i128) -> i64 {
    value.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64
}

/// Division rounding away from zero.
fn divide_up(value: i128, by: i128) -> i128 {
    let quotient = value / by;
    if value % by == 0 {
        quotient
    } else {
        quotient + value.signum()
    }
}

/// Letters, then an optional sign and digits: what the regular expression lets through.
fn suffix_shaped(suffix: &str) -> bool {
    let rest = suffix.trim_start_matches(|c: char| "eEinumkKMGTP".contains(c));
    rest.strip_prefix(['-', '+'])
        .unwrap_or(rest)
        .bytes()
        .all(|b| b.is_ascii_digit())
}

/// Base, exponent and format of a suffix.
fn interpret(suffix: &str) -> Option<(i128, i32, Format)> {
    let decimal = |exponent| Some((10, exponent, Format::DecimalSi));
    let binary = |exponent| Some((2, exponent, Format::BinarySi));
    match suffix {
        "n" => decimal(-9),
        "u" => decimal(-6),
        "m" => decimal(-3),
        "" => decimal(0),
        "k" => decimal(3),
        "M" => decimal(6),
        "G" => decimal(9),
        "T" => decimal(12),
        "P" => decimal(15),
        "E" => decimal(18),
        "Ki" => binary(10),
        "Mi" => binary(20),
        "Gi" => binary(30),
        "Ti" => binary(40),
        "Pi" => binary(50),
        "Ei" => binary(60),
        _ => {
            let exponent: i32 = suffix.strip_prefix(['e', 'E'])?.parse().ok()?;
            Some((10, exponent, Format::DecimalExponent))
        }
    }
}

/// The parts of a quantity's text: `whole.fraction * base^exponent`.
struct Literal<'a> {
    negative: bool,
    /// Without leading zeros.
    whole: &'a str,
    fraction: &'a str,
    base: i128,
    exponent: i64,
    format: Format,
}

impl<'a> Literal<'a> {
    fn split(text: &'a str) -> Result<Self, ParseError> {
        let body = text.strip_prefix(['-', '+']).unwrap_or(text);
        let number_len = body
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(body.len());
        let (number, suffix) = body.split_at(number_len);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if text.is_empty() || fraction.contains('.') || !suffix_shaped(suffix) {
            return Err(ParseError::Format);
        }
        let (base, exponent, format) = interpret(suffix).ok_or(ParseError::Suffix)?;
        Ok(Self {
            negative: text.starts_with('-'),
            whole: whole.trim_start_matches('0'),
            fraction,
            base,
            exponent: exponent.into(),
            format,
        })
    }

    fn quantity(&self) -> Quantity {
        let binary = self.format == Format::BinarySi;
        let cap = if binary { i128::from(i64::MAX) * NANO } else { CAP };
        let nano = self.nanos().map_or(cap, |nano| nano.min(cap));
        Quantity {
            nano: if self.negative { -nano } else { nano },
            format: if binary && (1..NANO).contains(&nano) {
                Format::DecimalSi
            } else {
                self.format
            },
        }
    }

    /// The magnitude in nano-units, rounded up; `None` on overflow.
    fn nanos(&self) -> Option<i128> {
        let (factor, shift) = if self.base == 2 {
            (1u64 << self.exponent, 9)
        } else {
            (1, 9 + self.exponent)
        };
        let mut power = shift - self.fraction.len() as i64;
        // The factor is at most 2^60, and the carry stays below ten times that.
        let (mut total, mut carry, mut inexact) = (0i128, 0u64, false);
        // Long multiplication from the last digit, so that any number of digits stays exact.
        let mut digits = self.whole.bytes().chain(self.fraction.bytes()).rev();
        while let Some(digit) = digits.next().or((carry > 0).then_some(b'0')) {
            carry += u64::from(digit - b'0') * factor;
            match (carry % 10, u32::try_from(power)) {
                (0, _) => {}
                (digit, Ok(power)) => {
                    total = total.checked_add(10i128.checked_pow(power)?.checked_mul(i128::from(digit))?)?
                }
                (_, Err(_)) => inexact = true,
            }
            carry /= 10;
            power += 1;
        }
        total.checked_add(inexact.into())
    }

    /// Whether upstream takes the text as canonical without reformatting it.
    fn is_kept(&self) -> bool {
        let digits = [self.whole, self.fraction].concat();
        if self.format == Format::BinarySi {
            let short = digits.len() as i64 + self.exponent * 3 / 10 <= 14;
            return short
                && self.fraction.is_empty()
                && digits.parse::<u64>().is_ok_and(|value| value % 8 != 0);
        }
        let scale = self.exponent - self.fraction.len() as i64;
        !self.whole.is_empty()
            && digits.len() <= 18
            && scale >= -9
            && scale % 3 == 0
            && !digits.ends_with("000")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_print_canonically() {
        let table = [
            ("0", "0"),
            ("0Mi", "0"),
            ("100m", "100m"),
            ("0.5", "500m"),
            ("1000m", "1"),
            ("1500m", "1500m"),
            ("1.5", "1500m"),
            ("1024Mi", "1Gi"),
            ("1.5Gi", "1536Mi"),
            ("1000", "1k"),
            ("1023Ki", "1023Ki"),
            ("512", "512"),
            ("0.1Ki", "102400m"),
            ("1e3", "1e3"),
            ("12E6", "12e6"),
            ("3000000", "3M"),
            ("123450", "123450"),
            ("10E", "10E"),
            ("0.0000000001", "1n"),
            ("-1Gi", "-1Gi"),
            ("+5", "5"),
            (".5", "500m"),
            ("1.", "1"),
            ("7Ei", "7Ei"),
        ];
        for (text, canonical) in table {
            assert_eq!(Quantity::parse(text).unwrap().to_string(), canonical, "{text}");
        }
    }

    #[test]
    fn wrong_forms_are_told_apart() {
        for text in ["", "a", "1.1.1", "1 ", "1Gi2x", "1%"] {
            assert_eq!(Quantity::parse(text).unwrap_err(), WRONG_FORMAT, "{text}");
        }
        for text in ["1i", "1mm", "1e", "1mi"] {
            assert_eq!(Quantity::parse(text).unwrap_err(), WRONG_SUFFIX, "{text}");
        }
    }

    #[test]
    fn values_round_up() {
        let quantity = Quantity::parse("1500m").unwrap();
        assert_eq!(
            (quantity.value(), quantity.milli_value(), quantity.as_i64()),
            (2, 1500, None)
        );
        assert_eq!(Quantity::parse("1n").unwrap().milli_value(), 1);
        assert_eq!(
            Quantity::parse("99999999999999999999999999999999999999999E")
                .unwrap()
                .value(),
            i64::MAX
        );
        assert_eq!(
            Quantity::parse("1Gi")
                .unwrap()
                .add(&Quantity::parse("1Gi").unwrap())
                .to_string(),
            "2Gi"
        );
        assert!(Quantity::parse("1").unwrap() > Quantity::parse("999m").unwrap());
    }

    #[test]
    fn stored_texts_match_upstream() {
        for (text, stored) in [
            ("1.2Gi", "1288490188800m"),
            ("100Ei", "9223372036854775807"),
            ("1.234", "1.234"),
            ("12E6", "12E6"),
            ("+8Ki", "8Ki"),
            ("Mi", "0"),
            ("-", "0"),
            ("1e-10", "1e-9"),
            (
                "0.12345678901234567890123456789012345678901234567890",
                "123456790n",
            ),
        ] {
            assert_eq!(Quantity::stored_text(text).unwrap(), stored);
        }
        assert_eq!(
            Quantity::parse_or_zero("0.0005").rounded_to_milli().to_string(),
            "1m"
        );
    }
}
