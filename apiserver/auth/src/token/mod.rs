//! Service account tokens.
//!
//! [`Issuer`] signs bound tokens (KEP-1205). [`Verifier`] checks their signature, times, audiences and bound objects.
//! [`discovery`] publishes the keys, and [`legacy`] verifies tokens stored in Secrets.

pub mod claims;
pub mod discovery;
pub mod issuer;
pub mod legacy;
pub mod verifier;

pub use claims::{Binding, Claims, Reference};
pub use issuer::Issuer;
pub use keelson_identity::jws::Jws;
pub use keelson_identity::keys;
pub use keys::{KeyError, PublicKey};
pub use verifier::Verifier;

/// The server's own audience where none is configured: clients in pods ask for it under this name.
pub const DEFAULT_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
