//! Calls the ImagePolicyWebhook backend and caches its decisions.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use keelson_admission::AdmissionAttributes;
use keelson_admission::plugins::image_policy::{self, AUDIT_PREFIX, ImagePolicy, Verdict};
use keelson_identity::cache::{ExpiringCache, Key};
use keelson_machinery::{Status, Value};

use crate::access::review_client::{ReviewClient, ReviewError};
use crate::outbound::kubeconfig::Remote;
use crate::request::context::Context;

const CACHED_VERDICTS_MAX: usize = 1024;
/// For one review, including retries.
const TIMEOUT: Duration = Duration::from_secs(30);

pub struct ImagePolicyClient {
    policy: ImagePolicy,
    client: ReviewClient,
    verdicts: ExpiringCache<Verdict>,
}

impl ImagePolicyClient {
    pub fn new(policy: ImagePolicy) -> anyhow::Result<Self> {
        let remote = Remote::load(&policy.kubeconfig).map_err(anyhow::Error::msg);
        let remote = remote.with_context(|| {
            format!(
                "ImagePolicyWebhook: kubeConfigFile {}",
                policy.kubeconfig.display()
            )
        })?;
        Ok(Self {
            client: ReviewClient::new(remote, TIMEOUT).with_backoff(policy.retry_backoff),
            verdicts: ExpiringCache::new(CACHED_VERDICTS_MAX),
            policy,
        })
    }

    /// # Errors
    /// The backend denies the pod, or fails while `defaultAllow` is off.
    pub async fn admit(
        &self,
        context: &mut Context,
        a: &AdmissionAttributes<'_>,
        pod: &Value,
    ) -> Result<(), Status> {
        let Some(review) = image_policy::review(a, pod) else {
            return Ok(());
        };
        match self.verdict(review.to_string()).await {
            Ok(verdict) => {
                for (key, value) in verdict.audit_annotations.iter().flatten() {
                    context.annotate(format!("{AUDIT_PREFIX}{key}"), value);
                }
                verdict.enforce(a, pod)
            }
            // An oversized response may be a refusal that quotes the pod's images.
            Err(error) if self.policy.default_allow && !matches!(error, ReviewError::Oversized) => {
                tracing::warn!(%error, "image policy backend failed; admitting the pod because defaultAllow is set");
                context.annotate(format!("{AUDIT_PREFIX}failed-open"), "true");
                Ok(())
            }
            Err(error) => Err(a.forbidden(pod, &format!("image policy webhook backend failed: {error}"))),
        }
    }

    async fn verdict(&self, review: String) -> Result<Verdict, ReviewError> {
        let key = Key::of([review.as_str()]);
        if let Some(cached) = self.verdicts.get(&key, Instant::now()) {
            return Ok(cached);
        }
        let response = self.client.post(review.into()).await?;
        let verdict = Verdict::of(&response).map_err(|_| ReviewError::Malformed)?;
        let ttl = if verdict.allowed {
            self.policy.allow_ttl
        } else {
            self.policy.deny_ttl
        };
        self.verdicts.insert(key, verdict.clone(), Instant::now() + ttl);
        Ok(verdict)
    }
}
