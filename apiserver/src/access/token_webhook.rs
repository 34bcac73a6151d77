//! The token authentication webhook and its cache.

use std::time::{Duration, Instant};

use keelson_auth::AuthError;
use keelson_auth::authn::bearer::TokenUser;
use keelson_auth::authn::webhook;
use keelson_auth::limits::WEBHOOK_TIMEOUT_MAX;
use keelson_identity::cache::{ExpiringCache, Key};

use super::limits::CACHED_REVIEWS_MAX;
use super::review_client::ReviewClient;
use crate::outbound::kubeconfig::Remote;

pub struct TokenWebhook {
    client: ReviewClient,
    version: String,
    ttl: Duration,
    cache: ExpiringCache<Option<TokenUser>>,
}

impl TokenWebhook {
    pub fn new(remote: Remote, version: &str, ttl: Duration) -> Self {
        Self {
            client: ReviewClient::new(remote, WEBHOOK_TIMEOUT_MAX),
            version: version.to_owned(),
            ttl,
            cache: ExpiringCache::new(CACHED_REVIEWS_MAX),
        }
    }

    /// Errors are not cached.
    pub(super) async fn review(
        &self,
        token: &str,
        audiences: &[String],
        api_audiences: &[String],
    ) -> Result<Option<TokenUser>, AuthError> {
        let key = Key::of(audiences.iter().map(String::as_str).chain([token]));
        let now = Instant::now();
        if let Some(cached) = self.cache.get(&key, now) {
            return Ok(cached);
        }
        let request = webhook::request(&self.version, token, audiences).to_string();
        let response = self.client.post(request.into()).await;
        let response =
            response.map_err(|error| AuthError::Token(format!("authentication webhook: {error}")))?;
        let user = webhook::user(&response, audiences, api_audiences)?;
        self.cache.insert(key, user.clone(), now + self.ttl);
        Ok(user)
    }
}
