//! Limits on what authentication and authorization accept and cache.

pub use keelson_identity::limits::{TOKEN_BYTES_MAX, VERIFIED_CERTIFICATE_S, VERIFIED_CERTIFICATES_MAX};

/// Service account tokens whose verified claims are cached, about 500 bytes each.
pub const VERIFIED_TOKENS_MAX: usize = 4096;
