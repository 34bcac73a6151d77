//! One order, from the account to the Secret. Once its hosts are validated, it is kept until the CA has signed it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Identifier};
use instant_acme::{NewOrder, Order, OrderStatus, RetryPolicy};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::Key;
use keelson_controller::Note;
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use tokio::time::Instant;

use super::account::Registration;
use super::answers::{Answers, await_nodes, node_addresses};
use super::error::OrderError;
use super::limits::{
    DEACTIVATION_TIMEOUT, ORDER_TIMEOUT, POLL_INTERVAL_MIN, POLL_TIMEOUT, STORE_ATTEMPTS, STORE_INTERVAL,
};
use super::pending::{self, Ledger, Pending};
use super::requests::{Request, Wish, requests};
use super::secret::{identifier, render_secret, renewal_time};
use super::transport::ToDirectory;
use crate::cache::Cache;
use crate::certificate;
use crate::program::COMPONENT;
use crate::routing::challenges::Answer;
use crate::routing::settings::acme::Issuer;
use crate::watches::{Watches, blocking};

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(POLL_TIMEOUT);

/// What all orders share.
pub struct Orders {
    pub watches: Arc<Watches>,
    /// The wishes of Gateways, once they are known.
    pub listeners: parking_lot::Mutex<Option<Arc<[Wish]>>>,
    pub secrets: Arc<Cache<Secret>>,
    pub answers: Answers,
    /// Keeps two orders from registering the account at once.
    pub registration: tokio::sync::Mutex<Registration>,
}

pub struct Issued {
    pub renewal: Timestamp,
    /// The version of the Secret that was overwritten.
    pub replaced: Option<String>,
}

impl Orders {
    /// Nothing until the listeners are known, because they may share a Secret with an Ingress.
    pub async fn wanted(&self) -> (Vec<Request>, Vec<Note>) {
        let (table, secrets) = (self.watches.state.table(), self.secrets.clone());
        let Some(listeners) = self.listeners.lock().clone() else {
            return Default::default();
        };
        blocking(move || requests(&table, &listeners, |key| secrets.get(key))).await
    }

    pub async fn fulfil(
        &self,
        request: &Request,
        issuer: &Issuer,
        transport: &ToDirectory,
    ) -> Result<Issued, OrderError> {
        let outcome = Box::pin(self.issue(request, issuer, transport)).await;
        if !outcome.as_ref().is_err_and(OrderError::is_resumable) {
            let (client, name) = (
                self.watches.informers.client(),
                pending::entry_name(request, issuer),
            );
            if let Err(error) = pending::remove(client, &name).await {
                tracing::warn!(secret = %request.secret, %error, "cannot remove a finished ACME order");
            }
        }
        outcome
    }

    async fn issue(
        &self,
        request: &Request,
        issuer: &Issuer,
        transport: &ToDirectory,
    ) -> Result<Issued, OrderError> {
        let outcome = tokio::time::timeout(ORDER_TIMEOUT, self.obtain(request, issuer, transport)).await;
        self.answers.withdraw(&request.secret.namespace).await;
        let secret = outcome.map_err(|_| OrderError::Timeout)??;
        certificate::load(&secret).map_err(OrderError::Unusable)?;
        let renewal = renewal_time(&secret, &issuer.directory, &request.hosts)
            .filter(|time| *time > Timestamp::now())
            .ok_or(OrderError::Unsuitable)?;
        let mut attempts = 1;
        loop {
            match self.store(request, secret.clone()).await {
                Err(OrderError::Store(_)) if attempts < STORE_ATTEMPTS => attempts += 1,
                outcome => return outcome.map(|replaced| Issued { renewal, replaced }),
            }
            tokio::time::sleep(STORE_INTERVAL).await;
        }
    }

    async fn obtain(
        &self,
        request: &Request,
        issuer: &Issuer,
        transport: &ToDirectory,
    ) -> Result<Secret, OrderError> {
        let client = self.watches.informers.client();
        let (ledger, name) = (Ledger::fetch(client).await?, pending::entry_name(request, issuer));
        let mut kept = ledger.get(&name).cloned();
        let is_resumed = kept.is_some();
        if let Some(wait) = kept
            .as_ref()
            .and_then(|kept| kept.remaining_wait(Timestamp::now()))
        {
            return Err(OrderError::Processing { wait, is_resumed });
        }
        let account = self
            .registration
            .lock()
            .await
            .open(client, issuer, transport)
            .await?;
        let mut order = match &kept {
            Some(kept) => account.order(kept.url.clone()).await?,
            None => place(&account, request, issuer, transport).await?,
        };
        let mut request = request.clone();
        request.is_contested |= ledger.contests(&request);
        let secret = self
            .complete(&mut order, &mut kept, &request, issuer, transport)
            .await;
        // An order becomes invalid if it loses an authorization before it is signed.
        if kept.is_some() && secret.as_ref().is_err_and(OrderError::is_resumable) {
            return secret;
        }
        if !matches!(
            tokio::time::timeout(DEACTIVATION_TIMEOUT, deactivate(&mut order)).await,
            Ok(Ok(()))
        ) {
            tracing::warn!(secret = %request.secret, "cannot deactivate the authorizations of an ACME order");
        }
        secret
    }

    /// `kept` is the order's entry in the ledger, once it has one.
    async fn complete(
        &self,
        order: &mut Order,
        kept: &mut Option<Pending>,
        request: &Request,
        issuer: &Issuer,
        transport: &ToDirectory,
    ) -> Result<Secret, OrderError> {
        let (client, name) = (
            self.watches.informers.client(),
            pending::entry_name(request, issuer),
        );
        let is_resumed = kept.is_some();
        let entry = if let Some(entry) = kept.take() {
            entry
        } else {
            self.validate(order, request).await?;
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(|_| OrderError::SigningRequest)?;
            let entry = Pending::new(
                request,
                order.url().to_owned(),
                keelson_base::tls::render_key(&key),
                Timestamp::now(),
            );
            // First, so that no certificate is ever signed for a key that a restart would lose.
            pending::save(client, &name, &entry).await?;
            entry
        };
        let entry = kept.insert(entry);
        let mut patience = Duration::ZERO;
        if order.state().status == OrderStatus::Ready {
            let der = signing_request(&request.hosts, &entry.key).map_err(|_| OrderError::SigningRequest)?;
            order.finalize_csr(&der).await?;
            patience = POLL_TIMEOUT;
        }
        if let Some(chain) = await_chain(order, transport, patience).await? {
            return Ok(render_secret(
                &request.secret,
                &issuer.directory,
                chain,
                entry.key.clone(),
            ));
        }
        let wait = entry.postpone(transport.last_retry_after(), Timestamp::now());
        pending::save(client, &name, entry).await?;
        Err(OrderError::Processing { wait, is_resumed })
    }

    async fn validate(&self, order: &mut Order, request: &Request) -> Result<(), OrderError> {
        let answers = pending_answers(order, request).await?;
        // One write carries all answers, so a node that gives one has them all.
        if let Some(sample) = answers.first().cloned() {
            let published = self.answers.publish(&request.secret.namespace, answers).await;
            published.map_err(|error| OrderError::Publication(Box::new(error)))?;
            let mut nodes = node_addresses(&self.watches.slices_of(&Key::new(COMPONENT, COMPONENT)));
            if let Some(port) = request.entrances[&sample.host]
                .as_ref()
                .and_then(|one| one.node_port)
            {
                nodes.iter_mut().for_each(|node| node.set_port(port));
            }
            let late = await_nodes(nodes, &sample).await;
            if let Some(example) = late.first() {
                tracing::warn!(count = late.len(), %example, "nodes do not answer an ACME challenge; continuing");
            }
            begin_validation(order).await?;
        }
        match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => Ok(()),
            Ok(_) => Err(failed_host(order, request).await.unwrap_or(OrderError::Invalid)),
            Err(error) => Err(failed_host(order, request).await.unwrap_or(error.into())),
        }
    }

    /// Creates the Secret, or changes exactly the version that was found to be ours. Returns that version.
    async fn store(&self, request: &Request, mut secret: Secret) -> Result<Option<String>, OrderError> {
        let (wanted, _) = self.wanted().await;
        let wanted = wanted.iter().find(|wanted| wanted.secret == request.secret);
        let wanted = wanted.filter(|wanted| !wanted.hosts.is_disjoint(&request.hosts));
        let version = wanted.ok_or(OrderError::Withdrawn)?.version();
        let client = self.watches.informers.client().clone();
        let api = Api::<Secret>::namespaced(client, &request.secret.namespace);
        secret.metadata.resource_version.clone_from(&version);
        let written = match version {
            // A patch keeps the labels and annotations of others, which the cache does not have.
            Some(_) => {
                let (params, patch) = (PatchParams::default(), Patch::Merge(&secret));
                api.patch(&request.secret.name, &params, &patch).await
            }
            None => api.create(&PostParams::default(), &secret).await,
        };
        written.map_err(|error| OrderError::Store(Box::new(error)))?;
        Ok(version)
    }
}

async fn place(
    account: &Account,
    request: &Request,
    issuer: &Issuer,
    transport: &ToDirectory,
) -> Result<Order, OrderError> {
    if let Some(profile) = &issuer.profile
        && !account.profiles().any(|offered| offered.name == profile)
    {
        return Err(OrderError::NoProfile(profile.clone()));
    }
    let identifiers = Vec::from_iter(request.hosts.iter().cloned().map(Identifier::Dns));
    let order = || match &issuer.profile {
        Some(profile) => NewOrder::new(&identifiers).profile(profile),
        None => NewOrder::new(&identifiers),
    };
    let failed = |error| OrderError::Placement(Box::new(error));
    // Naming the old certificate exempts a renewal from rate limits.
    if let Some(old) = request
        .current
        .as_ref()
        .and_then(|secret| identifier(secret, &issuer.directory))
    {
        match account.new_order(&order().replaces(old)).await {
            // The CA may lack this feature, or the certificate may be another account's or already replaced.
            Err(error) if transport.requested_wait().is_none() => {
                tracing::debug!(%error, "cannot order a replacement")
            }
            placed => return placed.map_err(failed),
        }
    }
    account.new_order(&order()).await.map_err(failed)
}

async fn pending_answers(order: &mut Order, request: &Request) -> Result<Vec<Answer>, OrderError> {
    let hosts = &request.hosts;
    let (mut answers, mut authorizations) = (Vec::new(), order.authorizations());
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let host = authorization.identifier().to_string();
        if !hosts.contains(&host) || answers.len() == hosts.len() {
            return Err(OrderError::OtherHost);
        }
        // An interrupted order may have left it. `deactivate` ends it before the next attempt.
        let is_fresh = authorization.status == AuthorizationStatus::Pending
            && authorization
                .challenges
                .iter()
                .all(|one| one.status == ChallengeStatus::Pending);
        if request.is_contested && !is_fresh {
            return Err(OrderError::Reused(host));
        }
        if authorization.status == AuthorizationStatus::Pending {
            let Some(challenge) = authorization.challenge(ChallengeType::Http01) else {
                return Err(OrderError::NoChallenge(host));
            };
            let (token, text) = (
                challenge.token.clone(),
                challenge.key_authorization().as_str().to_owned(),
            );
            let listener = request.entrances[&host]
                .as_ref()
                .map(|one| (request.secret.namespace.clone(), one.gateway.clone()));
            answers.push(Answer {
                host,
                token,
                text,
                listener,
            });
        }
    }
    Ok(answers)
}

/// The CA may hand out an interrupted order again, with challenges that it is already validating.
async fn begin_validation(order: &mut Order) -> Result<(), OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Pending
            && let Some(mut challenge) = authorization.challenge(ChallengeType::Http01)
            && challenge.status == ChallengeStatus::Pending
        {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// All namespaces share the account, so the CA would let a host's next owner skip its validation.
async fn deactivate(order: &mut Order) -> Result<(), OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.refresh().await?.status == AuthorizationStatus::Valid {
            authorization.deactivate().await?;
        }
    }
    Ok(())
}

/// The first host that the CA could not validate, with its reason.
async fn failed_host(order: &mut Order, request: &Request) -> Option<OrderError> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.ok()?;
        let host = authorization.identifier().to_string();
        let state = authorization.refresh().await.ok()?;
        let problem = state.challenges.iter().find_map(|one| one.error.as_ref());
        if let Some(problem) = problem.filter(|_| request.hosts.contains(&host)) {
            let detail = problem.detail.clone().unwrap_or_else(|| problem.to_string());
            return Some(OrderError::Validation { host, detail });
        }
    }
    None
}

/// Polls a finalized order. `None` if the CA needs longer than `patience`.
async fn await_chain(
    order: &mut Order,
    transport: &ToDirectory,
    patience: Duration,
) -> Result<Option<String>, OrderError> {
    let (began, mut pause) = (Instant::now(), POLL_INTERVAL_MIN);
    loop {
        let state = order.state();
        if let Some(problem) = &state.error {
            return Err(OrderError::Refused(problem.to_string()));
        }
        match state.status {
            OrderStatus::Valid => return Ok(order.certificate().await?),
            OrderStatus::Processing => {}
            _ => return Err(OrderError::Invalid),
        }
        let wait = transport.last_retry_after().unwrap_or_default().max(pause);
        if began.elapsed().saturating_add(wait) > patience {
            return Ok(None);
        }
        tokio::time::sleep(wait).await;
        pause = pause * 3 / 2;
        order.refresh().await?;
    }
}

/// The request for a key in PEM, as DER.
fn signing_request(hosts: &BTreeSet<String>, key: &str) -> Result<Vec<u8>, rcgen::Error> {
    let key = rcgen::KeyPair::from_pem(key)?;
    let mut params = rcgen::CertificateParams::new(Vec::from_iter(hosts.iter().cloned()))?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params.serialize_request(&key)?.der().to_vec())
}
