//! Reads the API's quantity strings as numbers. Invalid text counts as zero; the API server has rejected it before.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_machinery::quantity::Quantity as Parsed;
use std::collections::BTreeMap;

/// The value in thousandths, rounded up.
pub fn milli(q: &Quantity) -> i64 {
    Parsed::parse_or_zero(&q.0).milli_value()
}

/// The value, rounded up.
pub fn value(q: &Quantity) -> i64 {
    Parsed::parse_or_zero(&q.0).value()
}

/// The named amount of a resource list.
pub fn get<'a>(list: &'a Option<BTreeMap<String, Quantity>>, name: &str) -> Option<&'a Quantity> {
    list.as_ref()?.get(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_read_as_numbers() {
        for (text, v, m) in [
            ("1", 1, 1000),
            ("100m", 1, 100),
            ("1.5", 2, 1500),
            ("128Mi", 134_217_728, 134_217_728_000),
            ("1e3", 1000, 1_000_000),
            ("0.5Gi", 536_870_912, 536_870_912_000),
            ("5k", 5000, 5_000_000),
            ("bad", 0, 0),
        ] {
            assert_eq!(
                (value(&Quantity(text.into())), milli(&Quantity(text.into()))),
                (v, m),
                "{text}"
            );
        }
    }
}
