//! Posts reviews to an authentication or authorization webhook.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::limits::REVIEWS_AT_ONCE;
use crate::limits::WEBHOOK_ANSWER_BYTES_MAX;
use crate::outbound::kubeconfig::Remote;
use crate::{long_work, outbound};

/// Pauses before each retry of a transient failure.
const BACKOFF: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

#[derive(Debug, thiserror::Error)]
pub enum ReviewError {
    #[error(transparent)]
    Request(#[from] outbound::Error),
    #[error("the webhook returned {0}")]
    Status(StatusCode),
    #[error("the webhook's response is not a valid review")]
    Malformed,
    #[error("the webhook's response exceeds the limit of {WEBHOOK_ANSWER_BYTES_MAX} bytes")]
    Oversized,
}

impl ReviewError {
    fn is_transient(&self) -> bool {
        match self {
            Self::Request(error) => matches!(error, outbound::Error::Transport(_)),
            Self::Status(code) => code.is_server_error() || *code == StatusCode::TOO_MANY_REQUESTS,
            Self::Malformed | Self::Oversized => false,
        }
    }
}

/// Clones share the slots.
#[derive(Clone)]
pub struct ReviewClient {
    remote: Remote,
    /// Covers the wait for a slot and all retries.
    timeout: Duration,
    slots: Arc<Semaphore>,
    backoff: [Duration; 2],
}

impl ReviewClient {
    pub fn new(remote: Remote, timeout: Duration) -> Self {
        Self {
            remote,
            timeout,
            slots: Arc::new(Semaphore::new(REVIEWS_AT_ONCE)),
            backoff: BACKOFF,
        }
    }

    /// Sets the pause before the first retry. The second pause is half as long again.
    pub fn with_backoff(mut self, first: Duration) -> Self {
        self.backoff = [first, first * 3 / 2];
        self
    }

    pub async fn post(&self, review: Bytes) -> Result<Value, ReviewError> {
        // Boxed so that the futures of requests that call no webhook stay small.
        long_work::unqueued(Box::pin(self.clone().post_with_retries(review))).await
    }

    async fn post_with_retries(self, review: Bytes) -> Result<Value, ReviewError> {
        let attempts = async {
            let _slot = self.slots.acquire().await;
            for pause in self.backoff {
                match self.attempt(review.clone()).await {
                    Err(error) if error.is_transient() => tokio::time::sleep(pause).await,
                    outcome => return outcome,
                }
            }
            self.attempt(review).await
        };
        tokio::time::timeout(self.timeout, attempts)
            .await
            .map_err(|_| outbound::Error::Timeout)?
    }

    async fn attempt(&self, review: Bytes) -> Result<Value, ReviewError> {
        let response = self.remote.post_bounded(review, self.timeout).await?;
        if !response.status().is_success() {
            return Err(ReviewError::Status(response.status()));
        }
        let body = response.into_body().ok_or(ReviewError::Oversized)?;
        serde_json::from_slice(&body).map_err(|_| ReviewError::Malformed)
    }
}
