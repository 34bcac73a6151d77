//! Bounds of numbers.

use std::ops::RangeInclusive;

use keelson_machinery::{FieldErrors, Path, Value};
use serde_json::Number;

use super::{invalid, recognized_format};

/// The largest number whose decimal text still rounds to `f32::MAX`.
const FLOAT_MAX: f64 = 3.402_823_567_797_336_6e38;

#[derive(Debug, Default)]
pub(super) struct Range {
    min: Option<f64>,
    /// The bound itself is outside.
    above_min: bool,
    max: Option<f64>,
    below_max: bool,
    step: Option<f64>,
    /// The type and format, and the values that the format can represent.
    format: Option<(&'static str, RangeInclusive<f64>)>,
}

impl Range {
    pub(super) fn of(schema: &Value) -> Self {
        Self {
            min: schema["minimum"].as_f64(),
            above_min: schema["exclusiveMinimum"] == true,
            max: schema["maximum"].as_f64(),
            below_max: schema["exclusiveMaximum"] == true,
            format: match recognized_format(schema) {
                Some("int32") => Some(("integer with format int32", i32::MIN.into()..=i32::MAX.into())),
                Some("int64") => Some(("integer with format int64", i64::MIN as f64..=i64::MAX as f64)),
                Some("float") => Some(("number with format float", -FLOAT_MAX..=FLOAT_MAX)),
                _ => None,
            },
            step: schema["multipleOf"].as_f64().filter(|step| *step > 0.0),
        }
    }

    pub(super) fn check(&self, path: &str, number: &Number, e: &mut FieldErrors) {
        let Some(value) = number.as_f64() else { return };
        if let Some((name, range)) = &self.format
            && !range.contains(&value)
        {
            e.invalid(
                &Path::new("<nil>"),
                "",
                format!("Checked value must be of type {name} in {path}"),
            );
        }
        let mut refuse = |what: String| invalid(e, path, Value::Number(number.clone()), &what);
        if let Some(step) = self.step {
            let steps = value / step;
            if (steps - steps.round()).abs() > 1e-9 * steps.abs().max(1.0) {
                refuse(format!("should be a multiple of {step}"));
            }
        }
        match self.max {
            Some(max) if self.below_max && value >= max => refuse(format!("should be less than {max}")),
            Some(max) if value > max => refuse(format!("should be less than or equal to {max}")),
            _ => {}
        }
        match self.min {
            Some(min) if self.above_min && value <= min => refuse(format!("should be greater than {min}")),
            Some(min) if value < min => refuse(format!("should be greater than or equal to {min}")),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn float_format_accepts_what_rounds_to_a_finite_float() {
        let range = Range::of(&serde_json::json!({"type": "number", "format": "float"}));
        for (value, is_valid) in [
            (3.402_823_5e38, true),
            (-3.402_823_5e38, true),
            (3.402_823_6e38, false),
        ] {
            let mut e = FieldErrors::default();
            range.check("a", &Number::from_f64(value).unwrap(), &mut e);
            assert_eq!(e.is_empty(), is_valid, "{value}");
        }
    }
}
