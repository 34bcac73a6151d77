//! An authorization webhook and its cache.

use std::time::Instant;

use keelson_auth::authz::webhook::{self, Webhook};
use keelson_auth::{Attributes, Decision};
use keelson_identity::cache::{ExpiringCache, Key};

use super::Verdict;
use super::limits::CACHED_REVIEWS_MAX;
use super::review_client::{ReviewClient, ReviewError};
use crate::metrics::AuthorizationWebhooks;
use crate::outbound;
use crate::outbound::kubeconfig::Remote;

pub struct AuthorizerWebhook {
    name: String,
    metrics: AuthorizationWebhooks,
    settings: Webhook,
    client: ReviewClient,
    cache: ExpiringCache<(Decision, String)>,
}

impl AuthorizerWebhook {
    pub(super) fn new(
        name: String,
        remote: Remote,
        settings: Webhook,
        metrics: AuthorizationWebhooks,
    ) -> Self {
        Self {
            name,
            metrics,
            client: ReviewClient::new(remote, settings.timeout),
            cache: ExpiringCache::new(CACHED_REVIEWS_MAX),
            settings,
        }
    }

    pub async fn authorize(&self, request: &Attributes) -> Verdict {
        let start = Instant::now();
        let matched = self
            .settings
            .conditions
            .matches(request)
            .map_err(|error| error.to_string());
        if !self.settings.conditions.is_empty() {
            self.metrics
                .evaluated(&self.name, matched.as_ref().ok().copied(), start.elapsed());
        }
        let error = match matched {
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
        let response = self.client.post(review.into()).await;
        let outcome =
            response.and_then(|response| webhook::decision(&response).ok_or(ReviewError::Malformed));
        let result = match &outcome {
            Ok(_) => "success",
            Err(ReviewError::Request(outbound::Error::Timeout)) => "timeout",
            Err(_) => "error",
        };
        let has_failed_open = outcome.is_err() && self.settings.on_failure == Decision::NoOpinion;
        self.metrics
            .called(&self.name, result, has_failed_open, now.elapsed());
        let decision = outcome?;
        let ttl = match decision.0 {
            Decision::Allow => self.settings.authorized_ttl,
            Decision::Deny | Decision::NoOpinion => self.settings.unauthorized_ttl,
        };
        self.cache.insert(key, decision.clone(), now + ttl);
        Ok(decision)
    }
}
