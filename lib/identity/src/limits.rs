//! Limits on credentials and their caches.

/// Verified client certificates cached per CA bundle.
pub const VERIFIED_CERTIFICATES_MAX: usize = 8192;
/// How long a verified certificate chain stays cached.
pub const VERIFIED_CERTIFICATE_S: i64 = 300;
/// Longest accepted bearer token. ID tokens that list many groups reach tens of kilobytes.
pub const TOKEN_BYTES_MAX: usize = 128 * 1024;
