//! Builds typed objects for tests.

/// Decodes a JSON literal. Missing fields take their default.
pub fn object<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("the literal has the shape of the type")
}

/// A time in Unix seconds.
pub fn at(second: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(second).expect("the time is in range")
}
