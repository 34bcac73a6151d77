//! Handlers turn an authorized request into a response: verbs, subresources, discovery and proxies.

pub(crate) mod admission;
pub(crate) mod aggregator;
pub mod authorization;
pub mod discovery;
pub mod encoding;
pub mod streams;
pub mod subresources;
pub mod verbs;

use std::sync::Arc;
use std::time::Duration;

use keelson_admission::chain::Chain;
use keelson_auth::build::Auth;

use crate::access::{AuthorizerChain, LegacyTokenTracker, TokenAuthenticators};
use crate::registry::Backend;

/// Flags that apply to every request.
#[derive(Clone, Debug)]
pub struct RequestOptions {
    pub request_timeout: Duration,
    pub allow_privileged: bool,
}

/// The state of the handler layer. Dereferences to the registry layer below it.
pub struct Api {
    pub backend: Arc<Backend>,
    pub options: RequestOptions,
    pub auth: Auth,
    pub token_authenticators: TokenAuthenticators,
    pub legacy_tokens: LegacyTokenTracker,
    /// Also installed as `auth.authorizer`, for callers that cannot await.
    pub authorizers: Arc<AuthorizerChain>,
    pub admission: Chain,
    pub remotes: admission::setup::Remotes,
    pub configured: admission::Configured,
    pub waiting: admission::Waiting,
    pub aggregator: aggregator::Aggregator,
    pub discovery: discovery::Discovery,
    pub tokens: subresources::token::TokenOptions,
    pub kubelets: streams::Kubelets,
}

impl std::ops::Deref for Api {
    type Target = Backend;

    fn deref(&self) -> &Backend {
        &self.backend
    }
}
