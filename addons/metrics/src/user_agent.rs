//! The name of this program in its requests.

pub const USER_AGENT: &str = concat!("keelson-metrics/", env!("CARGO_PKG_VERSION"));
