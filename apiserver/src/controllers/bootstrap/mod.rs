//! Creates the system objects once the caches are synced: namespaces, RBAC policy, the `kubernetes` Service and APIServices.

pub mod authentication_config;
pub mod identity_lease;
pub mod kubernetes_service;
mod minor_version;
mod service_cidr;

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use keelson_auth::bootstrap::{self, Action};
use keelson_machinery::{GroupResource, ObjectReader, Status, Value, meta};
use serde_json::Map;
use tokio::sync::watch;

use crate::access::LegacyTokenTracker;
use crate::handlers::aggregator::register;
use crate::limits::START_WAIT;
use crate::registry::Backend;
use crate::registry::allocators::repair::Repair;
use minor_version::Follower;

/// Objects written at once: enough for the whole default policy.
const WRITES_MAX: usize = 256;

/// How far it is.
#[derive(Clone, Debug, Default)]
pub struct Done {
    /// Namespaces, roles and bindings are there.
    policy: Arc<watch::Sender<bool>>,
    all: Arc<watch::Sender<bool>>,
}

impl Done {
    pub fn is_done(&self) -> bool {
        *self.all.borrow()
    }

    /// Returns once all system objects are there, or after `timeout`.
    pub(crate) async fn wait_done(&self, timeout: Duration) {
        wait(&self.all, timeout).await;
    }

    /// Returns once the policy is there, or after `timeout`.
    pub async fn wait_policy(&self, timeout: Duration) {
        wait(&self.policy, timeout).await;
    }
}

/// A timeout is not an error: callers ask `is_done`, or go on with the policy that is already in the store.
async fn wait(step: &watch::Sender<bool>, timeout: Duration) {
    if !*step.borrow() {
        let _ = tokio::time::timeout(timeout, step.subscribe().wait_for(|there| *there)).await;
    }
}

/// This server's address, host name and authentication settings.
#[derive(Clone, Debug)]
pub struct Identity {
    pub place: kubernetes_service::Place,
    pub hostname: String,
    pub authentication: Map<String, Value>,
}

/// Creates the system objects with retries, then maintains this server's leases.
pub async fn run(backend: Arc<Backend>, identity: Identity, done: Done) {
    let mut pause = Duration::from_millis(20);
    let mut repair = Repair::default();
    let id = uuid::Uuid::new_v4().to_string();
    let mut versions = Follower::new(&backend, &identity, &id);
    let synced = async { while !backend.feed.wait_ready(START_WAIT).await {} };
    tokio::select! {
        () = backend.shutdown.wait() => return,
        () = synced => {}
    }
    while let Err(error) = all(&backend, &identity, &done, &mut repair, &mut versions).await {
        tracing::warn!(%error, "cannot create the system objects; retrying");
        tokio::select! {
            () = backend.shutdown.wait() => return,
            () = tokio::time::sleep(pause) => {}
        }
        pause = (pause * 2).min(Duration::from_secs(2));
    }
    done.all.send_replace(true);
    tokio::join!(
        follow_versions(&backend, versions),
        advertise(&backend, identity.place),
        identity_lease::keep(backend.clone(), identity.hostname.clone(), id.clone()),
        repair.keep(backend.clone()),
        service_cidr::keep(&backend),
    );
}

/// Clients of the `kubernetes` Service are sent here only once every resource can be listed.
async fn advertise(backend: &Arc<Backend>, place: kubernetes_service::Place) {
    tokio::select! {
        biased;
        () = backend.feed.wait_loaded() => kubernetes_service::keep(backend.clone(), place).await,
        () = backend.terminating.wait() => {}
    }
}

async fn follow_versions(backend: &Backend, versions: Follower<'_>) {
    tokio::select! {
        () = versions.run() => {}
        () = backend.shutdown.wait() => {}
    }
}

async fn all(
    backend: &Backend,
    identity: &Identity,
    done: &Done,
    repair: &mut Repair,
    versions: &mut Follower<'_>,
) -> Result<(), Status> {
    // Steps that do not need each other run side by side, and so share the store's syncs.
    let (written, ranges, ()) = tokio::join!(
        policy(backend),
        Box::pin(service_cidr::write(backend)),
        versions.begin()
    );
    written?;
    done.policy.send_replace(true);
    ranges?;
    let (authentication, service, groups, tracking) = tokio::join!(
        Box::pin(authentication_config::write(backend, &identity.authentication)),
        Box::pin(service_with_address(backend, identity.place, repair)),
        Box::pin(register::own_groups(backend)),
        Box::pin(LegacyTokenTracker::announce(backend)),
    );
    authentication.and(service).and(groups).and(tracking)
}

/// Creates the `kubernetes` Service. The repair reserves its address.
async fn service_with_address(
    backend: &Backend,
    place: kubernetes_service::Place,
    repair: &mut Repair,
) -> Result<(), Status> {
    kubernetes_service::service(backend, place).await?;
    repair.pass(backend).await
}

/// Namespaces, roles, bindings, priority classes, flow control.
async fn policy(backend: &Backend) -> Result<(), Status> {
    let shipped: Vec<_> = bootstrap::objects()
        .into_iter()
        .filter(|(resource, _)| backend.registry.cached(resource).is_some())
        .collect();
    let actions = bootstrap::plan(&shipped, |resource, namespace, name| {
        backend.reader.get(resource, namespace, name)
    });
    // None needs another; side by side they share the store's syncs.
    futures::stream::iter(actions)
        .map(|action| apply(backend, action))
        .buffer_unordered(WRITES_MAX)
        .try_collect()
        .await
}

async fn apply(backend: &Backend, action: Action) -> Result<(), Status> {
    match action {
        Action::Create { resource, object } => backend.create_own(&resource, object).await.map(drop),
        Action::Update { resource, object } => update(backend, &resource, object).await,
        Action::Recreate {
            resource,
            uid,
            object,
        } => {
            let (namespace, name) = (meta::namespace(&object), meta::name(&object));
            backend
                .delete_own(&resource, namespace, name, |stored| meta::uid(stored) == uid)
                .await?;
            backend.create_own(&resource, object).await.map(drop)
        }
    }
}

async fn update(backend: &Backend, resource: &GroupResource, object: Value) -> Result<(), Status> {
    let version = meta::resource_version(&object).to_owned();
    let (namespace, name) = (
        meta::namespace(&object).to_owned(),
        meta::name(&object).to_owned(),
    );
    backend
        .update_own(resource, &namespace, &name, |stored| {
            stored
                .is_some_and(|stored| meta::resource_version(stored) == version)
                .then(|| object.clone())
        })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_wait_for_the_policy_and_not_for_ever() {
        let done = Done::default();
        done.wait_policy(Duration::from_millis(1)).await;
        let waiting = tokio::spawn({
            let done = done.clone();
            async move { done.wait_policy(Duration::from_secs(3_600)).await }
        });
        done.policy.send_replace(true);
        waiting.await.unwrap();
        assert!(!done.is_done(), "the rest may take longer");
    }

    #[tokio::test]
    async fn wait_done_ends_with_the_bootstrap_or_the_timeout() {
        let done = Done::default();
        done.wait_done(Duration::from_millis(1)).await;
        assert!(!done.is_done());
        let waiting = tokio::spawn({
            let done = done.clone();
            async move { done.wait_done(Duration::from_secs(3_600)).await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        done.all.send_replace(true);
        waiting.await.unwrap();
        assert!(done.is_done());
    }
}
