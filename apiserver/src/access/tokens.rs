//! All bearer token authenticators in order: local tokens, OIDC issuers, the token webhook.

use std::sync::Arc;

use jiff::Timestamp;
use keelson_auth::authn::bearer::{Bearer, TokenUser, shared_audiences};
use keelson_auth::authn::config::{Anonymous, AuthenticationConfig};
use keelson_auth::authn::oidc::{JwtAuthenticator, JwtError};
use keelson_auth::limits::TOKEN_BYTES_MAX;
use keelson_auth::token::legacy::LegacyTokens;
use keelson_auth::token::{Jws, Verifier};
use keelson_auth::{Auth, AuthError};
use parking_lot::RwLock;

use super::TokenWebhook;
use super::issuer_keys::{FetchError, IssuerKeys};
use super::limits::TOKEN_LOOKUP_TIMEOUT;
use crate::cache::Progress;
use crate::outbound;

type Outcome = Result<Option<TokenUser>, AuthError>;

/// Why an authentication configuration cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum IssuersError {
    #[error("issuer {0}: {1}")]
    Client(String, outbound::Error),
    #[error("the anonymous section cannot be changed without a restart")]
    AnonymousChanged,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReloadError {
    #[error(transparent)]
    Issuers(#[from] IssuersError),
    #[error("cannot fetch the signing keys of issuer {0}: {1}")]
    Keys(String, FetchError),
}

struct Issuer {
    authenticator: JwtAuthenticator,
    keys: Arc<IssuerKeys>,
}

pub struct TokenAuthenticators {
    local: Arc<Bearer>,
    bound: Arc<Verifier>,
    legacy: Arc<LegacyTokens>,
    progress: Progress,
    issuers: RwLock<Arc<[Issuer]>>,
    webhook: Option<TokenWebhook>,
    /// The `anonymous` section of the configuration file at start.
    pub anonymous: Option<Anonymous>,
}

impl TokenAuthenticators {
    /// # Errors
    /// No HTTPS client can be built for an issuer.
    pub fn new(
        auth: &Auth,
        progress: Progress,
        config: AuthenticationConfig,
        webhook: Option<TokenWebhook>,
    ) -> Result<Self, IssuersError> {
        let authenticators = Self {
            local: auth.bearer.clone(),
            bound: auth.verifier.clone(),
            legacy: auth.legacy_tokens.clone(),
            progress,
            issuers: RwLock::default(),
            webhook,
            anonymous: config.anonymous.clone(),
        };
        authenticators.configure(config)?;
        Ok(authenticators)
    }

    /// Replaces the OIDC issuers. Those that remain keep their cached keys.
    ///
    /// # Errors
    /// The configuration cannot be applied; the current one stays.
    pub fn configure(&self, config: AuthenticationConfig) -> Result<(), IssuersError> {
        let issuers = self.prepare(config)?;
        *self.issuers.write() = issuers.into();
        Ok(())
    }

    /// As [`Self::configure`], but only if the keys of each new or changed issuer can be fetched, so that a wrong
    /// URL or CA locks nobody out.
    pub(crate) async fn reload(&self, config: AuthenticationConfig) -> Result<(), ReloadError> {
        let issuers = self.prepare(config)?;
        let previous = self.issuers.read().clone();
        for Issuer { authenticator, keys } in &issuers {
            let is_known = previous.iter().any(|old| Arc::ptr_eq(&old.keys, keys));
            if !is_known && let Err(error) = keys.preload().await {
                return Err(ReloadError::Keys(authenticator.issuer.url.clone(), error));
            }
        }
        *self.issuers.write() = issuers.into();
        Ok(())
    }

    fn prepare(&self, config: AuthenticationConfig) -> Result<Vec<Issuer>, IssuersError> {
        if config.anonymous != self.anonymous {
            return Err(IssuersError::AnonymousChanged);
        }
        for warning in config.warnings() {
            tracing::warn!("authentication configuration: {warning}");
        }
        let previous = self.issuers.read().clone();
        let mut issuers = Vec::new();
        for authenticator in config.jwt {
            let spec = &authenticator.issuer;
            let keys = match previous.iter().find(|old| old.keys.belong_to(spec)) {
                Some(old) => old.keys.clone(),
                None => Arc::new(
                    IssuerKeys::new(spec).map_err(|error| IssuersError::Client(spec.url.clone(), error))?,
                ),
            };
            issuers.push(Issuer { authenticator, keys });
        }
        Ok(issuers)
    }

    /// The first authenticator's user that accepts the token for one of `audiences`.
    ///
    /// # Errors
    /// None accepts it and one rejects it.
    pub async fn review(&self, token: &str, audiences: &[String], now: Timestamp) -> Outcome {
        let local = self.review_locally(token, audiences, now).await;
        if matches!(local, Ok(Some(_))) || token.len() > TOKEN_BYTES_MAX {
            return local;
        }
        let mut outcome = either(local, self.review_id_token(token, audiences, now).await);
        if let Some(webhook) = self.webhook.as_ref().filter(|_| !matches!(outcome, Ok(Some(_)))) {
            outcome = either(
                outcome,
                webhook.review(token, audiences, &self.local.audiences).await,
            );
        }
        outcome
    }

    /// A token's objects may have just been created through another API server. Only a correctly signed token
    /// makes this server catch up with the store.
    async fn review_locally(&self, token: &str, audiences: &[String], now: Timestamp) -> Outcome {
        if token.len() <= TOKEN_BYTES_MAX
            && (self.bound.lacks_objects(token, now) || self.legacy.lacks_objects(token))
        {
            // If the store is unavailable, the cache decides.
            let _ = tokio::time::timeout(TOKEN_LOOKUP_TIMEOUT, self.progress.wait_current()).await;
        }
        self.local.review(token, audiences, now)
    }

    async fn review_id_token(&self, token: &str, audiences: &[String], now: Timestamp) -> Outcome {
        let issuers = self.issuers.read().clone();
        let (Some(token), Some(audiences)) = (
            Jws::parse(token),
            shared_audiences(&self.local.audiences, audiences),
        ) else {
            return Ok(None);
        };
        let Some(Issuer { authenticator, keys }) = issuers
            .iter()
            .find(|issuer| issuer.authenticator.is_issuer_of(&token.payload))
        else {
            return Ok(None);
        };
        let mut user = authenticator.authenticate(&token, &*keys.cached().await, now);
        if user == Err(JwtError::Signature) {
            user = authenticator.authenticate(&token, &*keys.fresh().await, now);
        }
        let user = user.map_err(|error| AuthError::Token(format!("oidc: {error}")))?;
        Ok(Some((Arc::new(user), audiences)))
    }
}

/// Combines an outcome without a user with that of the next authenticator.
fn either(earlier: Outcome, later: Outcome) -> Outcome {
    match (earlier, later) {
        (Err(earlier), Err(later)) => Err(AuthError::Several(vec![earlier, later])),
        (earlier, Ok(None)) => earlier,
        (_, later) => later,
    }
}
