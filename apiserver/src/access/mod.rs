//! The parts of authentication and authorization that wait: OIDC issuers, webhooks and a lagging cache.
//!
//! The decisions themselves are in `keelson-auth`. A backend that fails or times out never grants access.

mod authorizer_webhook;
mod chain;
mod issuer_keys;
mod legacy_tokens;
mod limits;
pub(crate) mod review_client;
mod revoked;
mod token_webhook;
mod tokens;

pub use chain::{AuthorizerChain, ChainError, Verdict};
pub use legacy_tokens::LegacyTokenTracker;
pub use token_webhook::TokenWebhook;
pub use tokens::{IssuersError, TokenAuthenticators};
