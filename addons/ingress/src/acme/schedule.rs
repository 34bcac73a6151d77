//! Decides when each certificate is ordered: renewal, back-off, and each namespace's share of the account.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use jiff::Timestamp;
use keelson_client::Key;
use keelson_controller::Plan;

use super::advice::Advised;
use super::error::OrderError;
use super::limits::{
    CACHE_DELAY_MAX, FAILURE_MEMORY, ORDER_INTERVAL, ORDER_SAVINGS, ORDERS_MAX, OUTAGE_BACKOFF, PAUSE_MAX,
    REFUSAL_BACKOFF, RETRY_AFTER_MAX,
};
use super::requests::{Request, warning};
use super::secret::{identifier, renewal_time};
use crate::routing::settings::Settings;
use crate::routing::settings::acme::Issuer;

#[derive(Clone, Copy, Default)]
struct Failures {
    outages: u32,
    refusals: u32,
    retry_at: Timestamp,
}

#[derive(Default)]
pub struct Schedule {
    issuer: Option<Issuer>,
    pub advised: Advised,
    /// The CA takes no order before this time.
    paused_until: Option<Timestamp>,
    /// By namespace and host, so that renaming or recreating an Ingress or a Secret resets nothing.
    failures: HashMap<(String, String), Failures>,
    /// By namespace: the time by which it will have earned the orders that it has placed.
    spent_until: HashMap<String, Timestamp>,
    /// The namespaces with an order in progress, with its cost and its hosts.
    running: HashMap<String, (Duration, BTreeSet<String>)>,
    /// The Secrets that we wrote, each with the version that the cache may still show and until when.
    written: HashMap<Key, (Option<String>, Timestamp)>,
}

impl Schedule {
    /// The orders to begin now. `plan` gets the events and the time of the next decision.
    pub fn next_orders(
        &mut self,
        requests: Vec<Request>,
        settings: &Settings,
        now: Timestamp,
        plan: &mut Plan,
    ) -> Vec<Request> {
        self.forget(&settings.acme_issuer, now);
        let Some(issuer) = &settings.acme_issuer else {
            return Vec::new();
        };
        let mut due = Vec::new();
        for request in requests {
            match self.due_at(&request, issuer) {
                Some(time) if time > now => plan.again_after(time.duration_since(now).unsigned_abs()),
                _ => due.push(request),
            }
        }
        // The namespace that has ordered least comes first. Within one, hosts that keep failing come last.
        due.sort_by_cached_key(|request| {
            let refusals = self.failures_of(request).map(|failures| failures.refusals).max();
            let spent = self.spent_until.get(&request.secret.namespace).copied();
            (spent, refusals, request.current.is_none())
        });
        let mut limited = HashSet::new();
        due.retain(|request| {
            let namespace = &request.secret.namespace;
            // The CA would give both orders one authorization, and so accept the proof of one for the other.
            let overlaps = self
                .running
                .values()
                .any(|(_, hosts)| !hosts.is_disjoint(&request.hosts));
            if overlaps || self.running.len() >= ORDERS_MAX || self.running.contains_key(namespace) {
                return false;
            }
            let cost = ORDER_INTERVAL / settings.limit_factor(namespace) as u32;
            let spent = *self.spent_until.get(namespace).unwrap_or(&now) + cost;
            if spent > now + ORDER_SAVINGS {
                plan.again_after(spent.duration_since(now + ORDER_SAVINGS).unsigned_abs());
                if limited.insert((namespace.clone(), request.object.name.clone())) {
                    let message =
                        "The certificate is delayed: the namespace has used up its ACME orders for now";
                    plan.note(warning(&request.object, "LimitExceeded", message.to_owned()));
                }
                return false;
            }
            self.spent_until.insert(namespace.clone(), spent);
            self.running
                .insert(namespace.clone(), (cost, request.hosts.clone()));
            true
        });
        due
    }

    /// `replaced` is the version of the Secret that was overwritten.
    pub fn succeed(&mut self, request: &Request, replaced: Option<String>, now: Timestamp) {
        let namespace = &request.secret.namespace;
        self.running.remove(namespace);
        for host in &request.hosts {
            self.failures.remove(&(namespace.clone(), host.clone()));
        }
        self.written
            .insert(request.secret.clone(), (replaced, now + CACHE_DELAY_MAX));
    }

    /// Returns the wait before the next attempt.
    pub fn fail(&mut self, request: &Request, error: &OrderError, now: Timestamp) -> Duration {
        let namespace = &request.secret.namespace;
        let cost = self.running.remove(namespace).filter(|_| error.is_free());
        if let Some(((cost, _), spent)) = cost.zip(self.spent_until.get_mut(namespace)) {
            *spent -= cost;
        }
        if let OrderError::Processing { wait, .. } = error {
            return self.defer(request, error, *wait, now);
        }
        let mut longest = Duration::ZERO;
        for host in request.hosts.iter().filter(|host| error.concerns(host)) {
            let failures = self
                .failures
                .entry((namespace.clone(), host.clone()))
                .or_default();
            let (count, (first, max)) = match error.is_outage() {
                true => (&mut failures.outages, OUTAGE_BACKOFF),
                false => (&mut failures.refusals, REFUSAL_BACKOFF),
            };
            let wait = max.min(first.saturating_mul(2u32.saturating_pow(*count)));
            *count = count.saturating_add(1);
            failures.retry_at = failures.retry_at.max(now + wait);
            longest = longest.max(wait);
        }
        longest
    }

    /// Obeys the `Retry-After` of a failed order. Returns the wait, which is bounded.
    pub fn defer(
        &mut self,
        request: &Request,
        error: &OrderError,
        wait: Duration,
        now: Timestamp,
    ) -> Duration {
        let wait = wait.min(RETRY_AFTER_MAX);
        for host in &request.hosts {
            let failures = self
                .failures
                .entry((request.secret.namespace.clone(), host.clone()))
                .or_default();
            failures.retry_at = failures.retry_at.max(now + wait);
        }
        if error.concerns_all() {
            self.paused_until = self.paused_until.max(Some(now + wait.min(PAUSE_MAX)));
        }
        wait
    }

    /// The orders in progress ended with the last term as leader.
    pub fn begin_term(&mut self) {
        self.running.clear();
    }

    /// An administrator who corrects the setting need not wait for the back-off.
    fn forget(&mut self, issuer: &Option<Issuer>, now: Timestamp) {
        if self.issuer != *issuer {
            self.issuer.clone_from(issuer);
            self.failures.clear();
            self.paused_until = None;
        }
        self.failures
            .retain(|_, failures| now < failures.retry_at + FAILURE_MEMORY);
        self.spent_until.retain(|_, until| now < *until);
        self.written.retain(|_, (_, until)| now < *until);
    }

    fn failures_of<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = &'a Failures> {
        let hosts = request.hosts.iter();
        hosts.filter_map(|host| {
            self.failures
                .get(&(request.secret.namespace.clone(), host.clone()))
        })
    }

    /// `None` means at once.
    fn due_at(&mut self, request: &Request, issuer: &Issuer) -> Option<Timestamp> {
        if let Some((stale, until)) = self.written.get(&request.secret) {
            if *stale == request.version() {
                return Some(*until);
            }
            self.written.remove(&request.secret);
        }
        let current = request.current.as_ref();
        let renewal = current.and_then(|secret| renewal_time(secret, &issuer.directory, &request.hosts));
        let id = current.and_then(|secret| identifier(secret, &issuer.directory));
        let advised = id.and_then(|id| self.advised.renew_at(&id.to_string()));
        // The CA can bring a renewal forward, but not put it off.
        let renewal = renewal.min(advised.or(renewal));
        let retry = self.failures_of(request).map(|failures| failures.retry_at).max();
        renewal.max(retry).max(self.paused_until)
    }
}
