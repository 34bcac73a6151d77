//! Fetches and caches the signing keys of an OIDC issuer.
//!
//! Keys are fetched on first use, when no cached key verifies a token, and when they are older than
//! `ISSUER_KEYS_MAX_AGE`. If a fetch fails, the cached keys stay in use.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, header};
use keelson_auth::authn::oidc::{DiscoveryError, KeySet, jwks_uri, spec};
use parking_lot::RwLock;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, timeout};
use url::Url;

use super::limits::{ISSUER_DOCUMENT_BYTES_MAX, ISSUER_KEYS_MAX_AGE, ISSUER_TIMEOUT};
use crate::outbound::{self, Client};

/// Minimum time between fetches, so that forged tokens cannot flood the issuer.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
const REDIRECTS_MAX: usize = 5;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error(transparent)]
    Request(#[from] outbound::Error),
    #[error("invalid URL {0:?}")]
    Url(String),
    #[error("{0} returned {1}")]
    Status(String, StatusCode),
    #[error("too many redirects")]
    Redirects,
    #[error(transparent)]
    Document(#[from] DiscoveryError),
}

pub struct IssuerKeys {
    issuer: spec::Issuer,
    client: Client,
    keys: RwLock<Arc<KeySet>>,
    /// When the last fetch began. Locked while one runs.
    last_fetch: Arc<Mutex<Option<Instant>>>,
}

impl IssuerKeys {
    pub fn new(issuer: &spec::Issuer) -> Result<Self, outbound::Error> {
        Ok(Self {
            client: Client::trusting(issuer.certificate_authority.as_bytes())?,
            issuer: issuer.clone(),
            keys: RwLock::default(),
            last_fetch: Arc::default(),
        })
    }

    /// Whether these keys are still valid for a reloaded issuer.
    pub fn belong_to(&self, other: &spec::Issuer) -> bool {
        let own = &self.issuer;
        own.url == other.url
            && own.discovery_url == other.discovery_url
            && own.certificate_authority == other.certificate_authority
    }

    /// The cached keys. The one caller that finds them too old waits for a refresh.
    pub async fn cached(self: &Arc<Self>) -> Arc<KeySet> {
        if let Ok(last_fetch) = self.last_fetch.clone().try_lock_owned()
            && last_fetch.is_some_and(|at| at.elapsed() > ISSUER_KEYS_MAX_AGE)
        {
            self.refresh(last_fetch).await;
        }
        self.keys.read().clone()
    }

    /// The keys after a fetch that began later than this call, or the cached ones after `ISSUER_TIMEOUT`.
    pub async fn fresh(self: &Arc<Self>) -> Arc<KeySet> {
        let asked = Instant::now();
        let refreshed = async {
            let last_fetch = self.last_fetch.clone().lock_owned().await;
            if last_fetch.is_none_or(|at| at <= asked) {
                self.refresh(last_fetch).await;
            }
        };
        // The fetch logs its own failure.
        let _ = timeout(ISSUER_TIMEOUT, refreshed).await;
        self.keys.read().clone()
    }

    /// Runs as a task, so that a client that disconnects does not cancel a fetch that others rely on.
    async fn refresh(self: &Arc<Self>, mut last_fetch: OwnedMutexGuard<Option<Instant>>) {
        let own = self.clone();
        let task = tokio::spawn(async move {
            if let Some(at) = *last_fetch {
                tokio::time::sleep_until(at + FETCH_INTERVAL).await;
            }
            *last_fetch = Some(Instant::now());
            if let Err(error) = own.load().await {
                tracing::warn!(issuer = own.issuer.url, %error, "cannot fetch OIDC signing keys");
            }
        });
        let _ = task.await;
    }

    /// Fetches the keys of an issuer that is not in use yet.
    pub(super) async fn preload(&self) -> Result<(), FetchError> {
        *self.last_fetch.lock().await = Some(Instant::now());
        self.load().await
    }

    async fn load(&self) -> Result<(), FetchError> {
        let keys = timeout(ISSUER_TIMEOUT, self.fetch())
            .await
            .map_err(|_| outbound::Error::Timeout)??;
        *self.keys.write() = Arc::new(keys);
        Ok(())
    }

    async fn fetch(&self) -> Result<KeySet, FetchError> {
        let discovery = self.get(self.issuer.discovery_endpoint()).await?;
        let key_set = self.get(jwks_uri(&discovery, &self.issuer.url)?).await?;
        Ok(KeySet::parse(&key_set)?)
    }

    /// The client refuses plain HTTP, also after a redirect.
    async fn get(&self, mut url: String) -> Result<Bytes, FetchError> {
        for _ in 0..=REDIRECTS_MAX {
            let request = Request::get(&url)
                .header(header::USER_AGENT, "kube-apiserver")
                .body(Bytes::new());
            let request = request.map_err(|_| FetchError::Url(url.clone()))?;
            let response = self
                .client
                .fetch(request, ISSUER_TIMEOUT, ISSUER_DOCUMENT_BYTES_MAX)
                .await?;
            let location = response
                .headers()
                .get(header::LOCATION)
                .and_then(|value| value.to_str().ok());
            match (response.status(), location) {
                (StatusCode::OK, _) => return Ok(response.into_body()),
                (status, Some(location)) if status.is_redirection() => {
                    let next = Url::parse(&url).and_then(|base| base.join(location));
                    url = next.map_err(|_| FetchError::Url(location.to_owned()))?.into();
                }
                (status, _) => return Err(FetchError::Status(url, status)),
            }
        }
        Err(FetchError::Redirects)
    }
}
