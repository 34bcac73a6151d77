//! Follows APIServices: registers what custom resources add, and finds out for each that names a Service whether it is available.
//!
//! Services and endpoints are watched. Whether there is an answer only a request can tell: it is sent when something changed
//! and, as upstream, now and then. Several servers do the same; a status that says so already is not written.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use keelson_machinery::{ObjectReader, Status, Value, meta};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::availability::{self, Verdict};
use super::remote::{Remote, Remotes};
use super::{API_SERVICES, ask, register};
use crate::handlers::Api;
use crate::limits::{AVAILABILITY_CHECKS_AT_ONCE, AVAILABILITY_INTERVAL};
use crate::outbound::service::{SERVICES, SLICES};
use crate::registry::changes::{Changes, PAUSE, PAUSE_MAX};
use crate::registry::crd::DEFINITIONS;
use crate::tasks;

const PAUSE_PER_CRD: Duration = Duration::from_micros(100);

/// Runs until shutdown.
pub async fn run(api: Arc<Api>) {
    let shutdown = api.shutdown.clone();
    tokio::select! {
        () = shutdown.wait() => {}
        () = follow(api) => {}
    }
}

async fn follow(api: Arc<Api>) {
    while !api.feed.wait_ready(Duration::from_secs(60)).await {}
    let mut changes = Changes::new(&api, vec![API_SERVICES, DEFINITIONS], None);
    let mut follower = Follower {
        free: Arc::new(Semaphore::new(AVAILABILITY_CHECKS_AT_ONCE)),
        checks: HashMap::new(),
        api: api.clone(),
    };
    loop {
        let outcome = follower.sync().await;
        // A pass reads every CRD, so the more there are, the more changes each pass should cover.
        let definitions = api.registry.custom_resources().0.len();
        tokio::time::sleep(PAUSE_PER_CRD.saturating_mul(definitions.try_into().unwrap_or(u32::MAX))).await;
        changes.next_look(outcome, "APIServices").await;
    }
}

struct Follower {
    api: Arc<Api>,
    /// Places of those that are being looked at.
    free: Arc<Semaphore>,
    /// The servers that are followed, by their APIServices' names.
    checks: HashMap<String, (Arc<Remote>, Task)>,
}

/// A task that ends with this.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Follower {
    async fn sync(&mut self) -> Result<(), Status> {
        let registered = register::custom_resources(&self.api).await;
        let all = self.api.reader.list(&API_SERVICES, None);
        self.check(&Remotes::of(&all));
        for api_service in all.iter().filter(|one| Remote::of(one).is_none()) {
            if Verdict::local().told(api_service, Timestamp::now()).is_some() {
                write(&self.api, meta::name(api_service), &Verdict::local(), |stored| {
                    Remote::of(stored).is_none()
                })
                .await?;
            }
        }
        registered
    }

    /// Follows these servers, and no others.
    fn check(&mut self, remotes: &Remotes) {
        let api = &self.api;
        self.checks.retain(|name, (followed, _)| {
            let is_there = remotes
                .iter()
                .any(|remote| remote.name == *name && remote.is_same_server(followed));
            if !is_there {
                api.aggregator.learn(name, |_| None);
                api.metrics.aggregated.forget(name);
            }
            is_there
        });
        for remote in remotes.iter() {
            if self.checks.contains_key(&remote.name) {
                continue;
            }
            let (api, followed, free) = (api.clone(), remote.clone(), self.free.clone());
            let task = tokio::spawn(tasks::keep("availability of an APIService", move || {
                check(api.clone(), followed.clone(), free.clone())
            }));
            self.checks
                .insert(remote.name.clone(), (remote.clone(), Task(task)));
        }
    }
}

/// Keeps the condition of one APIService.
async fn check(api: Arc<Api>, remote: Arc<Remote>, free: Arc<Semaphore>) {
    let Remote { name, service, .. } = &*remote;
    let mut changes = Changes::new(&api, vec![SERVICES, SLICES], Some(&service.namespace));
    let (mut seen, mut due, mut pause) = (None, Instant::now(), PAUSE);
    let mut was_available = remote.is_available;
    loop {
        let found = api.reader.get(&SERVICES, Some(&service.namespace), &service.name);
        let slices = api.reader.list(&SLICES, Some(&service.namespace));
        let slices = availability::slices_of(slices, &service.name);
        let versions = found.iter().chain(&slices);
        let versions: Vec<String> = versions
            .map(|object| meta::resource_version(object).to_owned())
            .collect();
        if seen.as_ref() != Some(&versions) || due <= Instant::now() {
            seen = Some(versions);
            let place = free.acquire().await;
            let (verdict, was_asked) = match availability::look(service, found.as_deref(), &slices) {
                Ok(()) => (ask::ask_and_learn(&api, &remote).await, true),
                Err(verdict) => {
                    ask::mark_stale(&api, name);
                    (verdict, false)
                }
            };
            drop(place);
            let is_available = verdict.is_available;
            note(&api, name, &verdict, was_available);
            was_available = is_available;
            let is_same =
                |stored: &Value| Remote::of(stored).is_some_and(|stored| stored.is_same_server(&remote));
            let written = write(&api, name, &verdict, is_same).await;
            if let Err(error) = &written {
                tracing::warn!(%error, api_service = name, "cannot update the APIService status; retrying");
            }
            if is_available {
                ask::learn_document(&api, &remote).await;
            }
            let is_to_hurry = written.is_err() || was_asked && !is_available;
            due = Instant::now() + if is_to_hurry { pause } else { AVAILABILITY_INTERVAL };
            pause = if is_to_hurry {
                (2 * pause).min(PAUSE_MAX)
            } else {
                PAUSE
            };
        }
        tokio::select! {
            () = changes.wait() => {}
            () = tokio::time::sleep_until(due.into()) => {}
        }
    }
}

/// Records the verdict in the metrics.
fn note(api: &Api, name: &str, verdict: &Verdict, was_available: bool) {
    let metrics = &api.metrics.aggregated;
    metrics.judged(name, verdict.is_available);
    if was_available && !verdict.is_available {
        metrics.turned(name, verdict.reason);
    }
}

/// Writes the condition where it says something else, and the APIService is still the one it is about.
async fn write(
    api: &Api,
    name: &str,
    verdict: &Verdict,
    is_same: impl Fn(&Value) -> bool,
) -> Result<(), Status> {
    let now = Timestamp::now();
    let change = |stored: Option<&Value>| verdict.told(stored.filter(|stored| is_same(stored))?, now);
    api.update_own(&API_SERVICES, "", name, change).await
}
