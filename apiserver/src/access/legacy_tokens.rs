//! Records the use of Secret-based service account tokens, so that the controller manager can retire unused ones.

use std::sync::Arc;

use jiff::Timestamp;
use keelson_auth::UserInfo;
use keelson_auth::limits::TOKEN_BYTES_MAX;
use keelson_auth::token::legacy::{LAST_USED_LABEL, LegacyTokens, TokenSecret};
use keelson_machinery::{GroupResource, Status, Value, meta};
use serde_json::json;
use tokio::sync::Semaphore;

use crate::registry::Backend;
use crate::request::context::Context;

/// Concurrent label writes. A use that finds no slot is recorded by the token's next use.
const WRITES_MAX: usize = 16;

pub struct LegacyTokenTracker {
    backend: Arc<Backend>,
    tokens: Arc<LegacyTokens>,
    writes: Arc<Semaphore>,
}

fn date(time: Timestamp) -> String {
    time.strftime("%Y-%m-%d").to_string()
}

impl LegacyTokenTracker {
    pub fn new(backend: Arc<Backend>, tokens: Arc<LegacyTokens>) -> Self {
        Self {
            backend,
            tokens,
            writes: Arc::new(Semaphore::new(WRITES_MAX)),
        }
    }

    /// Publishes the date since which use is tracked, unless the cluster already has one.
    pub async fn announce(backend: &Backend) -> Result<(), Status> {
        let tracking = json!({
            "metadata": {"namespace": "kube-system", "name": "kube-apiserver-legacy-service-account-token-tracking"},
            "data": {"since": date(Timestamp::now())},
        });
        backend
            .create_own(&GroupResource::new("", "configmaps"), tracking)
            .await
            .map(drop)
    }

    /// A cheap pre-check: bound tokens always set extra fields.
    pub fn may_apply(user: &UserInfo) -> bool {
        user.extra.is_empty() && user.service_account().is_some()
    }

    /// Call it after `token` was accepted as `user`. Writes to a Secret at most once a day.
    pub fn record(&self, token: &str, user: &UserInfo, context: &mut Context) {
        let Some(found) = self.tokens.secret_of(token) else {
            return;
        };
        context.annotate("authentication.k8s.io/legacy-token", user.name.as_str());
        if found.is_auto_generated {
            context.warn(
                "Use tokens from the TokenRequest API or manually created secret-based tokens instead of \
                 auto-generated secret-based tokens.",
            );
        }
        let today = date(context.now);
        if meta::label(&found.secret, LAST_USED_LABEL) < Some(&today)
            && let Ok(slot) = self.writes.clone().try_acquire_owned()
        {
            let backend = self.backend.clone();
            tokio::spawn(async move {
                write_label(&backend, &found.secret, &today).await;
                drop(slot);
            });
        }
    }

    /// Call it after `token` was refused. The label keeps an invalidated token that is still in use from deletion.
    pub(crate) async fn record_refused(&self, token: &str, now: Timestamp) {
        if token.len() > TOKEN_BYTES_MAX {
            return;
        }
        let Some(found) = self.tokens.secret_of(token).filter(TokenSecret::is_invalidated) else {
            return;
        };
        let today = date(now);
        if meta::label(&found.secret, LAST_USED_LABEL) < Some(today.as_str())
            && let Ok(_slot) = self.writes.try_acquire()
        {
            write_label(&self.backend, &found.secret, &today).await;
        }
    }
}

async fn write_label(backend: &Backend, secret: &Value, today: &str) {
    let (namespace, name) = (meta::namespace(secret), meta::name(secret));
    let labelled = |stored: Option<&Value>| {
        let is_due = |stored: &&Value| {
            meta::uid(stored) == meta::uid(secret) && meta::label(stored, LAST_USED_LABEL) < Some(today)
        };
        let mut updated = stored.filter(is_due)?.clone();
        updated["metadata"]["labels"][LAST_USED_LABEL] = today.into();
        Some(updated)
    };
    if let Err(error) = backend
        .update_own(&GroupResource::new("", "secrets"), namespace, name, labelled)
        .await
    {
        tracing::warn!(%error, namespace, name, "cannot label a token Secret with its last use");
    }
}
