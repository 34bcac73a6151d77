//! An authorization webhook and its cache.

use std::time::Instant;

use keelson_auth::authz::webhook::{self, Webhook};
use keelson_auth::{Attributes, Decision};
use keelson_identity::cache::{ExpiringCache, Key};

use super::Verdict;
use super::limits::CACHED_REVIEWS_MAX;
use super::review_client::{ReviewClient, ReviewError};
use crate::outbound::kubeconfig::Remote;

pub struct AuthorizerWebhook {
    settings: Webhook,
    client: ReviewClient,
    cache: ExpiringCache<(Decision, String)>,
}

impl AuthorizerWebhook {
    pub fn new(remote: Remote, settings: Webhook) -> Self {
        Self {
            client: ReviewClient::new(remote, settings.timeout),
            cache: ExpiringCache::new(CACHED_REVIEWS_MAX),
            settings,
        }
    }

    pub async fn authorize(&self, request: &Attributes) -> Verdict {
        let error = match self.settings.conditions.matches(request) {
            Ok(false) => return Verdict::NO_OPINION,
            Ok(true) => match self.review(request).await {
                Ok(decision) => return decision.into(),
                Err(error) => error.to_string(),
            },
            Err(error) => format!("cel evaluation error: {error}"),
        };
        Verdict {
            decision: self.settings.on_failure,
            reason: String::new(),
            error: Some(error),
        }
    }

    async fn review(&self, request: &Attributes) -> Result<(Decision, String), ReviewError> {
        let review = self.settings.request(request).to_string();
        let (key, now) = (Key::of([review.as_str()]), Instant::now());
        if let Some(cached) = self.cache.get(&key, now) {
            return Ok(cached);
        }
        let response = self.client.post(review.into()).await?;
        let decision = webhook::decision(&response).ok_or(ReviewError::Malformed)?;
        let ttl = match decision.0 {
            Decision::Allow => self.settings.authorized_ttl,
            Decision::Deny | Decision::NoOpinion => self.settings.unauthorized_ttl,
        };
        self.cache.insert(key, decision.clone(), now + ttl);
        Ok(decision)
    }
}
