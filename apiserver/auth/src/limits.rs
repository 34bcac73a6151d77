//! Limits on what authentication and authorization accept and cache.

use std::time::Duration;

pub use keelson_identity::limits::{TOKEN_BYTES_MAX, VERIFIED_CERTIFICATE_S, VERIFIED_CERTIFICATES_MAX};

/// Service account tokens whose verified claims are cached, about 500 bytes each.
pub const VERIFIED_TOKENS_MAX: usize = 4096;
/// JWT authenticators in one configuration file.
pub const JWT_ISSUERS_MAX: usize = 64;
/// Match conditions of one authorization webhook.
pub const MATCH_CONDITIONS_MAX: usize = 64;
/// Longest wait for an authentication or authorization webhook, retries included.
pub const WEBHOOK_TIMEOUT_MAX: Duration = Duration::from_secs(30);
