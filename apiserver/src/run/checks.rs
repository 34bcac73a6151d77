//! The checks behind `/livez`, `/readyz` and `/healthz`, under upstream's names.
//!
//! Start-up has three stages here. Each of upstream's post-start hooks reports the stage that does its work.

use std::sync::Arc;
use std::time::Duration;

use keelson_base::health::Checks;
use keelson_base::log_lines;

use crate::cache::feed::Feed;
use crate::controllers::bootstrap;
use crate::options::storage::StorageOptions;
use crate::registry::Backend;

const CACHE_HOOKS: &[&str] = &[
    "start-apiserver-admission-initializer",
    "generic-apiserver-start-informers",
    "priority-and-fairness-config-consumer",
    "priority-and-fairness-filter",
    "storage-object-count-tracker-hook",
    "start-apiextensions-informers",
];
const CRD_HOOKS: &[&str] = &["start-apiextensions-controllers", "crd-informer-synced"];
const BOOTSTRAP_HOOKS: &[&str] = &[
    "start-system-namespaces-controller",
    "start-cluster-authentication-info-controller",
    "start-kube-apiserver-identity-lease-controller",
    "start-kube-apiserver-identity-lease-garbage-collector",
    "start-legacy-token-tracking-controller",
    "start-service-ip-repair-controllers",
    "rbac/bootstrap-roles",
    "scheduling/bootstrap-system-priority-classes",
    "priority-and-fairness-config-producer",
    "bootstrap-controller",
    "start-kubernetes-service-cidr-controller",
    "start-kube-aggregator-informers",
    "apiservice-status-local-available-controller",
    "apiservice-status-remote-available-controller",
    "apiservice-registration-controller",
    "apiservice-discovery-controller",
    "kube-apiserver-autoregistration",
    "apiservice-openapi-controller",
    "apiservice-openapiv3-controller",
];

pub fn checks(backend: &Backend, done: &bootstrap::Done, options: &StorageOptions) -> Checks {
    let (feed, followed, done) = (backend.feed.clone(), backend.followed.clone(), done.clone());
    let cached = move || require(feed.is_loaded(), "the watch cache is not synced");
    let crds = move || require(followed.has_started(), "CRDs are not served yet");
    let bootstrapped = move || require(done.is_done(), "the system objects are not created yet");
    let mut checks = Checks::default()
        .live("log", || require(!log_lines::are_blocked(), "logging blocked"))
        .live("etcd", store(&backend.feed, options.etcd_healthcheck_timeout))
        .ready(
            "etcd-readiness",
            store(&backend.feed, options.etcd_readycheck_timeout),
        );
    for (index, feed) in backend.override_feeds.values().enumerate() {
        checks = checks
            .live(
                &format!("etcd-override-{index}"),
                store(feed, options.etcd_healthcheck_timeout),
            )
            .ready(
                &format!("etcd-override-readiness-{index}"),
                store(feed, options.etcd_readycheck_timeout),
            );
    }
    if backend.store.encryption().may_use_kms() {
        let store = backend.store.clone();
        // Not part of `/livez`: a restart would lose the cached keys.
        checks = checks.started("kms-providers", move || {
            store.encryption().health_failures().map_or(Ok(()), Err)
        });
    }
    checks = checks.ready("informer-sync", cached.clone());
    checks = with_hooks(checks, CACHE_HOOKS, cached);
    checks = checks.live("poststarthook/storage-readiness", storage_readiness(backend));
    checks = with_hooks(checks, CRD_HOOKS, crds);
    checks = with_hooks(checks, BOOTSTRAP_HOOKS, bootstrapped.clone());
    let terminating = backend.terminating.clone();
    checks
        .live("autoregister-completion", bootstrapped)
        .ready("shutdown", move || {
            require(!terminating.is_set(), "process is shutting down")
        })
}

fn store(feed: &Arc<Feed>, timeout: Duration) -> impl Fn() -> Result<(), String> + use<> {
    let feed = feed.clone();
    move || {
        if feed.is_connected() && feed.store().unresponsive_for() <= timeout {
            return Ok(());
        }
        let refusal = feed.store().refusal().map(|refusal| refusal.to_string());
        Err(refusal.unwrap_or_else(|| "the store is not responding".to_owned()))
    }
}

/// Passes once the watch caches of all stores are filled.
fn storage_readiness(backend: &Backend) -> impl Fn() -> Result<(), String> + use<> {
    let mut feeds = backend.override_feeds.clone();
    feeds.insert("the main store", backend.feed.clone());
    move || match feeds.iter().find(|(_, feed)| !feed.is_loaded()) {
        Some((name, _)) => Err(format!("the watch cache of {name} is not synced")),
        None => Ok(()),
    }
}

fn with_hooks(
    checks: Checks,
    names: &[&str],
    check: impl Fn() -> Result<(), String> + Clone + Send + Sync + 'static,
) -> Checks {
    names.iter().fold(checks, |checks, name| {
        checks.live(&format!("poststarthook/{name}"), check.clone())
    })
}

fn require(condition: bool, otherwise: &str) -> Result<(), String> {
    condition.then_some(()).ok_or_else(|| otherwise.to_owned())
}
