//! Numbers that may be percentages.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// An absolute number, or a percentage of `total` rounded up or down.
pub fn absolute(value: Option<&IntOrString>, total: i32, up: bool) -> i32 {
    match value {
        None => 0,
        Some(IntOrString::Int(number)) => *number,
        Some(IntOrString::String(text)) => {
            let percent: i64 = text.trim_end_matches('%').parse().unwrap_or(0);
            let hundredths = percent.saturating_mul(total.into());
            let rounded = hundredths.saturating_add(if up { 99 } else { 0 }) / 100;
            i32::try_from(rounded).unwrap_or(i32::MAX)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up_or_down() {
        let quarter = IntOrString::String("25%".into());
        assert_eq!(absolute(Some(&quarter), 10, true), 3);
        assert_eq!(absolute(Some(&quarter), 10, false), 2);
        assert_eq!(absolute(Some(&IntOrString::Int(4)), 10, false), 4);
        assert_eq!(absolute(None, 10, false), 0);
        let largest = IntOrString::String(format!("{}%", i64::MAX));
        assert_eq!(absolute(Some(&largest), 2, true), i32::MAX);
    }
}
