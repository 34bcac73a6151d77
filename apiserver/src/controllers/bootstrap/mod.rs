//! Creates the system objects once the caches are synced: namespaces, RBAC policy, the `kubernetes` Service and APIServices.

pub mod authentication_config;
pub mod identity_lease;
pub mod kubernetes_service;
mod minor_version;
mod service_cidr;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use keelson_auth::bootstrap::{self, Action};
use keelson_machinery::{GroupResource, ObjectReader, Status, Value, meta};
use serde_json::Map;
use tokio::sync::watch;

use crate::handlers::aggregator::register;
use crate::registry::Backend;
use crate::registry::allocators::repair::Repair;
use minor_version::Follower;

/// Objects written at once.
const WRITES_MAX: usize = 32;

/// How far it is.
#[derive(Clone, Debug, Default)]
pub struct Done {
    /// Namespaces, roles and bindings are there.
    policy: Arc<watch::Sender<bool>>,
    all: Arc<AtomicBool>,
}

impl Done {
    pub fn is_done(&self) -> bool {
        self.all.load(Ordering::Relaxed)
    }

    /// Returns once the policy is there, or after `timeout`.
    pub async fn wait_policy(&self, timeout: Duration) {
        if *self.policy.borrow() {
            return;
        }
        let mut policy = self.policy.subscribe();
        // A timeout is not an error: the policy already in the store applies.
        let _ = tokio::time::timeout(timeout, policy.wait_for(|there| *there)).await;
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
    loop {
        if backend.feed.is_ready() {
            match all(&backend, &identity, &done, &mut repair, &mut versions).await {
                Ok(()) => {
                    done.all.store(true, Ordering::Relaxed);
                    tokio::join!(
                        follow_versions(&backend, versions),
                        advertise(&backend, identity.place),
                        identity_lease::keep(backend.clone(), identity.hostname.clone(), id.clone()),
                        repair.keep(backend.clone()),
                        service_cidr::keep(&backend),
                    );
                    return;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot create the system objects; retrying")
                }
            }
        }
        tokio::select! {
            () = backend.shutdown.wait() => return,
            () = tokio::time::sleep(pause) => {}
        }
        if backend.feed.is_ready() {
            pause = (pause * 2).min(Duration::from_secs(2));
        }
    }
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
    tokio::join!(policy(backend), versions.begin()).0?;
    done.policy.send_replace(true);
    authentication_config::write(backend, &identity.authentication).await?;
    service_cidr::write(backend).await?;
    kubernetes_service::service(backend, identity.place).await?;
    register::own_groups(backend).await?;
    crate::access::LegacyTokenTracker::announce(backend).await?;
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
}
