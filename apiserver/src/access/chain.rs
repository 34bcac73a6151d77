//! The ordered, reloadable chain of authorizers. `system:masters` bypasses it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use keelson_auth::authz::abac::Abac;
use keelson_auth::authz::config::Entry;
use keelson_auth::authz::modes;
use keelson_auth::authz::rbac::Rbac;
use keelson_auth::review::{RuleResolver, Rules};
use keelson_auth::user::MASTERS;
use keelson_auth::{Attributes, Authorizer, Decision, UserInfo};
use keelson_base::series::Family;
use keelson_machinery::{ObjectReader, Status};
use parking_lot::{Mutex, RwLock};
use prometheus_client::metrics::counter::Counter;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::authorizer_webhook::AuthorizerWebhook;
use super::limits::BLOCKING_REVIEWS_MAX;
use super::revoked::{self, RevokedUsers};
use crate::metrics::AuthorizationWebhooks;
use crate::outbound::kubeconfig::Remote;
use crate::registry::Backend;

/// Why a list of authorizers cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    #[error("webhook kubeconfig {0}: {1}")]
    Kubeconfig(PathBuf, String),
    #[error("the {0} authorizer is not configured")]
    NotConfigured(String),
    #[error("authorizers other than webhooks cannot be added or removed without a restart")]
    TypesChanged,
}

/// The chain's decision on a request.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub decision: Decision,
    pub reason: String,
    /// The failure of a webhook that might have decided otherwise.
    pub error: Option<String>,
}

impl Verdict {
    pub(super) const NO_OPINION: Self = Self {
        decision: Decision::NoOpinion,
        reason: String::new(),
        error: None,
    };

    /// # Errors
    /// 403, or 500 if a webhook failed.
    pub fn require(&self, request: &Attributes) -> Result<(), Status> {
        match (self.decision, &self.error) {
            (Decision::Allow, _) => Ok(()),
            (_, None) => Err(request.forbidden(&self.reason)),
            (_, Some(error)) => Err(Status::internal(format!("authorization failed: {error}"))),
        }
    }
}

impl From<(Decision, String)> for Verdict {
    fn from((decision, reason): (Decision, String)) -> Self {
        Self {
            decision,
            reason,
            error: None,
        }
    }
}

struct Link {
    kind: String,
    name: String,
    source: Source,
    allowed: Counter,
    denied: Counter,
}

enum Source {
    Local(Arc<dyn Authorizer>, Option<Arc<dyn RuleResolver>>),
    Webhook(Box<AuthorizerWebhook>),
}

pub struct AuthorizerChain {
    links: RwLock<Arc<[Link]>>,
    reader: Arc<dyn ObjectReader>,
    rbac: Arc<Rbac>,
    abac: Option<Arc<Abac>>,
    decisions: Family<[(&'static str, String); 3], Counter>,
    webhook_metrics: AuthorizationWebhooks,
    blocked_threads: Semaphore,
    revoked: RevokedUsers,
}

impl AuthorizerChain {
    /// An empty chain, which allows only `system:masters`.
    pub fn new(backend: &Backend, rbac: Arc<Rbac>, abac: Option<Abac>) -> Self {
        let chain = Self {
            links: RwLock::default(),
            reader: backend.reader.clone(),
            rbac,
            abac: abac.map(Arc::new),
            decisions: Family::default(),
            webhook_metrics: backend.metrics.authorization_webhooks.clone(),
            blocked_threads: Semaphore::new(BLOCKING_REVIEWS_MAX),
            revoked: RevokedUsers::default(),
        };
        let help = "Final decisions by authorizer";
        backend.metrics.registry().register(
            "apiserver_authorization_decisions",
            help,
            chain.decisions.clone(),
        );
        chain
    }

    /// Replaces the authorizers and drops the webhooks' caches.
    ///
    /// # Errors
    /// The entries cannot be used; the current ones stay.
    pub fn configure(&self, entries: Vec<Entry>) -> Result<(), ChainError> {
        for Entry { name, webhook, .. } in &entries {
            for warning in webhook.iter().flat_map(|webhook| webhook.conditions.warnings()) {
                tracing::warn!("authorizer {name}: {warning}");
            }
        }
        let links: Arc<[Link]> = entries
            .into_iter()
            .map(|entry| self.link(entry))
            .collect::<Result<_, _>>()?;
        let local = |links: &[Link]| -> BTreeSet<String> {
            links
                .iter()
                .filter(|link| matches!(link.source, Source::Local(..)))
                .map(|link| link.kind.clone())
                .collect()
        };
        let mut current = self.links.write();
        if !current.is_empty() && local(&current) != local(&links) {
            return Err(ChainError::TypesChanged);
        }
        *current = links;
        Ok(())
    }

    fn link(&self, Entry { kind, name, webhook }: Entry) -> Result<Link, ChainError> {
        let source = match (webhook, &self.abac) {
            (Some(webhook), _) => {
                let path = &webhook.kubeconfig;
                let remote =
                    Remote::load(path).map_err(|error| ChainError::Kubeconfig(path.clone(), error))?;
                let metrics = self.webhook_metrics.clone();
                Source::Webhook(Box::new(AuthorizerWebhook::new(
                    name.clone(),
                    remote,
                    webhook,
                    metrics,
                )))
            }
            (None, Some(abac)) if kind == "ABAC" => Source::Local(abac.clone(), Some(abac.clone())),
            (None, _) => Source::Local(
                modes::authorizer(&kind, &self.reader, &self.rbac)
                    .map_err(|_| ChainError::NotConfigured(kind.clone()))?,
                modes::resolver(&kind, &self.reader, &self.rbac),
            ),
        };
        let [allowed, denied] = ["allowed", "denied"].map(|decision| {
            let labels = [
                ("decision", decision.to_owned()),
                ("name", name.clone()),
                ("type", kind.clone()),
            ];
            self.decisions.get_or_create(&labels)
        });
        Ok(Link {
            kind,
            name,
            source,
            allowed,
            denied,
        })
    }

    /// Whether the user belongs to an expelled node.
    pub(crate) fn is_revoked(&self, user: &str) -> bool {
        self.revoked.contains(self.reader.as_ref(), user)
    }

    /// The first opinion in the chain; without one, the reasons of all authorizers.
    pub async fn decide(&self, request: &Attributes) -> Verdict {
        if request.user.in_group(MASTERS) {
            return (Decision::Allow, String::new()).into();
        }
        if self.is_revoked(&request.user.name) {
            return (Decision::Deny, revoked::REASON.to_owned()).into();
        }
        let links = self.links.read().clone();
        let (mut reasons, mut error) = (Vec::new(), None);
        for link in links.iter() {
            let verdict = match &link.source {
                Source::Local(authorizer, _) => authorizer.authorize(request).into(),
                Source::Webhook(webhook) => Box::pin(webhook.authorize(request)).await,
            };
            if let Some(error) = &verdict.error {
                tracing::warn!(authorizer = link.name, error, "authorization webhook failed");
            }
            match verdict.decision {
                Decision::Allow => link.allowed.inc(),
                Decision::Deny => link.denied.inc(),
                Decision::NoOpinion => {
                    reasons.extend(Some(verdict.reason).filter(|reason| !reason.is_empty()));
                    error = error.or(verdict.error);
                    continue;
                }
            };
            return verdict;
        }
        Verdict {
            decision: Decision::NoOpinion,
            reason: reasons.join("\n"),
            error,
        }
    }

    /// Runs a pure function that takes a synchronous authorizer, without blocking a thread: whenever it asks
    /// something that needs a webhook, the answer is awaited and the function runs again. Also returns the first
    /// webhook failure.
    pub async fn evaluate<T>(&self, function: impl Fn(&dyn Authorizer) -> T) -> (T, Option<String>) {
        let links = self.links.read().clone();
        if links.iter().all(|link| matches!(link.source, Source::Local(..))) {
            return (function(self), None);
        }
        let mut replay = Replay::default();
        loop {
            let outcome = function(&replay);
            let Some(question) = replay.unanswered.get_mut().take() else {
                return (
                    outcome,
                    replay.answered.into_iter().find_map(|(_, verdict)| verdict.error),
                );
            };
            let verdict = self.decide(&question).await;
            replay.answered.push((question, verdict));
        }
    }
}

/// Repeats known answers and notes the first question that has none.
#[derive(Default)]
struct Replay {
    answered: Vec<(Attributes, Verdict)>,
    unanswered: Mutex<Option<Attributes>>,
}

impl Authorizer for Replay {
    fn authorize(&self, request: &Attributes) -> (Decision, String) {
        if let Some((_, verdict)) = self.answered.iter().find(|(question, _)| question == request) {
            return (verdict.decision, verdict.reason.clone());
        }
        self.unanswered.lock().get_or_insert_with(|| request.clone());
        (Decision::NoOpinion, String::new())
    }
}

/// For admission plugins and CEL expressions, which cannot await or be run twice. Only a webhook cache miss blocks.
impl Authorizer for AuthorizerChain {
    fn authorize(&self, request: &Attributes) -> (Decision, String) {
        let mut deciding = pin!(self.decide(request));
        let verdict = deciding.as_mut().now_or_never().or_else(|| {
            let _thread = self.blocked_threads.try_acquire().ok()?;
            Some(tokio::task::block_in_place(|| {
                Handle::current().block_on(deciding)
            }))
        });
        match verdict {
            Some(verdict) => (verdict.decision, verdict.error.unwrap_or(verdict.reason)),
            None => (
                Decision::Deny,
                "too many requests are waiting for an authorization webhook".to_owned(),
            ),
        }
    }
}

impl RuleResolver for AuthorizerChain {
    fn rules_for(&self, user: &UserInfo, namespace: &str) -> Rules {
        let mut all = Rules::default();
        for link in self.links.read().iter() {
            match &link.source {
                Source::Local(_, None) => {}
                Source::Local(_, Some(resolver)) => {
                    let own = resolver.rules_for(user, namespace);
                    all.rules.extend(own.rules);
                    all.errors.extend(own.errors);
                    all.incomplete |= own.incomplete;
                }
                Source::Webhook(_) => {
                    all.errors
                        .push("webhook authorizer does not support user rule resolution".to_owned());
                    all.incomplete = true;
                }
            }
        }
        all
    }
}
