//! Orders that the CA has yet to sign, each with its key, so that any controller can resume them.
//!
//! They share one Secret in `kube-system`, which workers cannot read. An entry that cannot be parsed counts as absent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::error::{OrderError, PENDING_SECRET as SECRET};
use super::limits::{
    PENDING_BYTES_MAX, PENDING_LIFETIME, PENDING_MAX, RESUMPTION_INTERVAL_BOUNDS, VALIDATION_LIFETIME,
};
use super::requests::Request;
use super::secret::digest;
use crate::routing::settings::acme::{DIGEST_ANNOTATION, Issuer};

#[derive(Clone, Deserialize, Serialize)]
pub struct Pending {
    pub url: String,
    /// As PEM.
    pub key: String,
    namespace: String,
    /// Digests, which bound the entry's size.
    hosts: BTreeSet<String>,
    created_s: i64,
    /// The CA is not asked before this time.
    next_poll_s: i64,
}

impl Pending {
    pub fn new(request: &Request, url: String, key: String, now: Timestamp) -> Self {
        Self {
            url,
            key,
            namespace: request.secret.namespace.clone(),
            hosts: request.hosts.iter().map(|host| short_digest(host)).collect(),
            created_s: now.as_second(),
            next_poll_s: 0,
        }
    }

    /// The time that is left until the CA may be asked again.
    pub fn remaining_wait(&self, now: Timestamp) -> Option<Duration> {
        Some(between(now.as_second(), self.next_poll_s)).filter(|wait| !wait.is_zero())
    }

    /// Sets the next poll by the CA's `Retry-After`, or else by the order's age. Returns the wait.
    pub fn postpone(&mut self, requested: Option<Duration>, now: Timestamp) -> Duration {
        let (shortest, longest) = RESUMPTION_INTERVAL_BOUNDS;
        let wait = requested.unwrap_or(self.age(now) / 4).clamp(shortest, longest);
        self.next_poll_s = (now + wait).as_second();
        wait
    }

    fn age(&self, now: Timestamp) -> Duration {
        between(self.created_s, now.as_second())
    }
}

/// The content of the Secret.
#[derive(Default)]
pub struct Ledger {
    exists: bool,
    orders: BTreeMap<String, Pending>,
    /// Too old to resume, but the CA may still honour their validations.
    expired: BTreeMap<String, Pending>,
    /// The names of damaged entries, and of those whose validations have lapsed.
    obsolete: Vec<String>,
}

impl Ledger {
    pub async fn fetch(client: &Client) -> Result<Self, OrderError> {
        let only = ListParams::default().fields(&format!("metadata.name={SECRET}"));
        let found = secrets(client).list(&only).await;
        let found = found
            .map_err(|error| OrderError::LedgerUnread(Box::new(error)))?
            .items
            .pop();
        Ok(found.map_or_else(Self::default, |secret| Self::parse(secret, Timestamp::now())))
    }

    pub fn parse(secret: Secret, now: Timestamp) -> Self {
        let (mut orders, mut expired, mut obsolete) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for (name, bytes) in secret.data.unwrap_or_default() {
            match serde_json::from_slice::<Pending>(&bytes.0) {
                Ok(order) if order.age(now) < PENDING_LIFETIME => _ = orders.insert(name, order),
                Ok(order) if order.age(now) < VALIDATION_LIFETIME => _ = expired.insert(name, order),
                _ => obsolete.push(name),
            }
        }
        Self {
            exists: true,
            orders,
            expired,
            obsolete,
        }
    }

    pub fn get(&self, name: &str) -> Option<&Pending> {
        self.orders.get(name)
    }

    /// Whether another namespace's order keeps a validation of one of the hosts alive.
    pub fn contests(&self, request: &Request) -> bool {
        let hosts: BTreeSet<_> = request.hosts.iter().map(|host| short_digest(host)).collect();
        let mut orders = self.orders.values().chain(self.expired.values());
        orders.any(|order| order.namespace != request.secret.namespace && !order.hosts.is_disjoint(&hosts))
    }

    /// The entries that a write removes: obsolete ones, and the oldest if there is no room.
    fn surplus(&self) -> Vec<&String> {
        let mut newest = Vec::from_iter(self.orders.iter().chain(&self.expired));
        newest.sort_by_key(|(_, order)| std::cmp::Reverse(order.created_s));
        let oldest = newest.into_iter().skip(PENDING_MAX).map(|(name, _)| name);
        oldest.chain(&self.obsolete).collect()
    }
}

/// The name of a request's entry. Another account, profile or set of hosts needs another order.
pub fn entry_name(request: &Request, issuer: &Issuer) -> String {
    let account = (
        &issuer.directory,
        &issuer.external_account_secret,
        &issuer.profile,
    );
    let parts = json!([
        request.secret.namespace,
        request.secret.name,
        request.hosts,
        account
    ]);
    digest(parts.to_string().as_bytes())
}

pub async fn save(client: &Client, name: &str, order: &Pending) -> Result<(), OrderError> {
    let bytes = json!(order).to_string().into_bytes();
    if bytes.len() > PENDING_BYTES_MAX {
        return Err(OrderError::LongUrl);
    }
    let (ledger, entry) = (Ledger::fetch(client).await?, ByteString(bytes));
    if !ledger.exists {
        let mut secret = Secret::default();
        secret.metadata.name = Some(SECRET.to_owned());
        // The policy lets the controller change only Secrets that have this mark.
        secret.metadata.annotations = Some([(DIGEST_ANNOTATION.to_owned(), String::new())].into());
        match secrets(client).create(&PostParams::default(), &secret).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            created => _ = created.map_err(failed)?,
        }
    }
    let mut data = BTreeMap::from_iter(ledger.surplus().into_iter().map(|name| (name.as_str(), None)));
    data.insert(name, Some(entry));
    patch(client, json!(data)).await
}

pub async fn remove(client: &Client, name: &str) -> Result<(), OrderError> {
    if Ledger::fetch(client).await?.get(name).is_none() {
        return Ok(());
    }
    patch(client, json!({name: null})).await
}

async fn patch(client: &Client, data: serde_json::Value) -> Result<(), OrderError> {
    let (params, patch) = (PatchParams::default(), Patch::Merge(json!({"data": data})));
    secrets(client)
        .patch(SECRET, &params, &patch)
        .await
        .map_err(failed)?;
    Ok(())
}

fn secrets(client: &Client) -> Api<Secret> {
    Api::namespaced(client.clone(), "kube-system")
}

fn failed(error: kube::Error) -> OrderError {
    OrderError::Ledger(Box::new(error))
}

fn short_digest(host: &str) -> String {
    format!("{:.16}", digest(host.as_bytes()))
}

fn between(from_s: i64, to_s: i64) -> Duration {
    Duration::from_secs(to_s.saturating_sub(from_s).try_into().unwrap_or(0))
}
