//! Service account tokens bound to pods (TokenRequest), renewed at 80 % of their life or after a day.

use crate::resources::shares::{Exceeded, Owner, Share, Shares};
use crate::rules::pod;
use crate::settings::pools;
use jiff::Timestamp;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

const DAY_S: i64 = 24 * 3600;

/// The cache key: pod uid, service account, audience and lifetime.
type Key = (String, String, String, i64);

/// Why no token was issued.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("{}", keelson_base::error::chain(.0))]
    Api(#[from] kube::Error),
    #[error("the API server returned no {0}")]
    Incomplete(&'static str),
    #[error(transparent)]
    TooMany(Exceeded),
}

/// Why there is no valid token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to fetch token: {0}")]
    Fetch(RequestError),
    #[error("token expired and refresh failed: {0}")]
    Expired(RequestError),
}

/// A token in its life.
#[derive(Clone)]
pub struct Token {
    pub token: String,
    pub expires: Timestamp,
    /// When to renew it.
    pub renew_at: Timestamp,
}

/// The node's tokens, in memory only.
pub struct Tokens {
    client: kube::Client,
    /// Guards the table; never held across a request.
    held: Mutex<HashMap<Key, (Token, Arc<Share>)>>,
    shares: Shares,
}

impl Tokens {
    pub fn new(client: kube::Client) -> Self {
        Tokens {
            client,
            held: Mutex::default(),
            shares: Shares::new(pools::TOKENS),
        }
    }

    /// A token of the pod's service account, the one at hand while it is good.
    pub(crate) async fn token(&self, pod: &Pod, audience: &str, expiration_s: i64) -> Result<Token, Error> {
        let account = pod::spec(pod)
            .service_account_name
            .clone()
            .unwrap_or_else(|| "default".into());
        let key = (
            pod::uid(pod).to_owned(),
            account.clone(),
            audience.to_owned(),
            expiration_s,
        );
        let now = Timestamp::now();
        let (held, share) = self.held.lock().get(&key).cloned().unzip();
        if let Some(held) = held.as_ref().filter(|h| now < h.renew_at) {
            return Ok(held.clone());
        }
        let take = || self.shares.take(Owner::of(pod), 1).map(Arc::new);
        let share = share
            .map_or_else(take, Ok)
            .map_err(|error| Error::Fetch(RequestError::TooMany(error)))?;
        match self.request(pod, &account, audience, expiration_s).await {
            Ok((token, expires)) => {
                let held = Token {
                    token,
                    expires,
                    renew_at: renewal(now, expires),
                };
                self.held.lock().insert(key, (held.clone(), share));
                Ok(held)
            }
            Err(error) => match held {
                Some(held) if held.expires <= now => Err(Error::Expired(error)),
                // The old one is still good for a while: ask again in a minute.
                Some(held) => {
                    let soon = now
                        .checked_add(jiff::SignedDuration::from_secs(60))
                        .unwrap_or(now);
                    tracing::warn!(pod = %pod::full_name(pod), %error,
                        "failed to renew a service account token; retrying");
                    Ok(Token {
                        renew_at: soon,
                        ..held
                    })
                }
                None => Err(Error::Fetch(error)),
            },
        }
    }

    pub fn forget(&self, pod_uid: &str) {
        self.held.lock().retain(|(uid, ..), _| uid != pod_uid);
    }

    async fn request(
        &self,
        pod: &Pod,
        account: &str,
        audience: &str,
        ttl_s: i64,
    ) -> Result<(String, Timestamp), RequestError> {
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), pod::namespace(pod));
        #[allow(clippy::needless_update, reason = "only 1.37's type has more fields")]
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                audiences: (!audience.is_empty()).then(|| vec![audience.to_owned()]),
                expiration_seconds: Some(ttl_s),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: pod.metadata.name.clone(),
                    uid: pod.metadata.uid.clone(),
                }),
                ..TokenRequestSpec::default()
            }),
            ..TokenRequest::default()
        };
        let answer = api
            .create_token_request(account, &PostParams::default(), &request)
            .await?;
        let status = answer.status.ok_or(RequestError::Incomplete("token"))?;
        let token = status.token.ok_or(RequestError::Incomplete("token"))?;
        let expires = status
            .expiration_timestamp
            .ok_or(RequestError::Incomplete("expiration time"))?;
        Ok((token, expires.0))
    }
}

/// 80 % of the life, at most a day from now.
fn renewal(now: Timestamp, expires: Timestamp) -> Timestamp {
    let life = expires.duration_since(now).as_secs();
    let wait = (life * 8 / 10).clamp(1, DAY_S);
    now.checked_add(jiff::SignedDuration::from_secs(wait))
        .unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_renewed_in_time() {
        let at = |s| Timestamp::from_second(s).unwrap();
        assert_eq!(renewal(at(0), at(3600)), at(2880));
        assert_eq!(renewal(at(0), at(365 * DAY_S)), at(DAY_S));
    }

    #[tokio::test]
    async fn failed_renewal_is_an_error_once_the_token_has_expired() {
        for (expiry, is_usable) in [("2999-01-01T00:00:00Z", true), ("2001-01-01T00:00:00Z", false)] {
            let issued =
                serde_json::json!({"spec": {}, "status": {"token": "t", "expirationTimestamp": expiry}});
            let mut answers = vec![(201, issued.to_string())];
            let server = tower::service_fn(move |_| {
                let (code, body) = answers.pop().unwrap_or((500, "down".into()));
                let body = kube::client::Body::from(body.into_bytes());
                std::future::ready(http::Response::builder().status(code).body(body))
            });
            let tokens = Tokens::new(kube::Client::new(server, "n"));
            let pod = serde_json::from_value(serde_json::json!({"metadata": {"namespace": "n"}})).unwrap();
            assert!(tokens.token(&pod, "", 3600).await.is_ok());
            for (held, _) in tokens.held.lock().values_mut() {
                held.renew_at = Timestamp::UNIX_EPOCH;
            }
            assert_eq!(tokens.token(&pod, "", 3600).await.is_ok(), is_usable, "{expiry}");
        }
    }
}
