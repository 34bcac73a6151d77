//! Quota evaluation, re-exported from `keelson-rules`.

pub use keelson_rules::quota::{in_scopes, tracks, usage};
