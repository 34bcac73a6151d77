//! Follows the other API servers while any is older, and then starts to serve this server's own minor version.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use keelson_base::version::MINOR;
use keelson_machinery::{ObjectReader, Status};

use super::{Identity, identity_lease, kubernetes_service};
use crate::handlers::aggregator::register;
use crate::registry::Backend;
use crate::registry::changes::{Changes, PAUSE_MAX};
use crate::registry::peers::{self, LEASES, NAMESPACE, Observed, Peer, Plan};

/// Leases expire without an event, and master leases are not cached.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Follower<'a> {
    backend: &'a Backend,
    identity: &'a Identity,
    /// This process's part of its Lease's holder.
    id: &'a str,
    /// When each renewal was first seen, by host and renewal time.
    seen: HashMap<(String, i64), Instant>,
    /// What the Lease says.
    announced: Option<Plan>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(backend: &'a Backend, identity: &'a Identity, id: &'a str) -> Self {
        Self {
            backend,
            identity,
            id,
            seen: HashMap::new(),
            announced: None,
        }
    }

    /// The first decision, which requests wait for. A failure does not stop the start.
    pub(super) async fn begin(&mut self) {
        if let Err(error) = self.pass().await {
            tracing::warn!(%error, "cannot compare the API servers' versions; retrying");
        }
    }

    /// Runs until nothing is held back.
    pub(super) async fn run(mut self) {
        let backend = self.backend;
        let mut changes = Changes::new(backend, vec![LEASES], Some(NAMESPACE));
        loop {
            match self.finish().await {
                Ok(true) => return,
                Ok(false) => drop(tokio::time::timeout(EXPIRY_INTERVAL, changes.wait()).await),
                Err(error) => {
                    tracing::warn!(%error, "cannot compare the API servers' versions; retrying");
                    tokio::time::sleep(PAUSE_MAX).await;
                }
            }
        }
    }

    /// Returns whether everything is served and registered.
    async fn finish(&mut self) -> Result<bool, Status> {
        if !self.is_done() {
            self.pass().await?;
        }
        register::own_groups(self.backend).await?;
        Ok(self.is_done())
    }

    fn is_done(&self) -> bool {
        self.announced.as_ref().is_some_and(|plan| plan.minor == MINOR)
    }

    async fn pass(&mut self) -> Result<(), Status> {
        let (backend, identity) = (self.backend, self.identity);
        let reached = backend.current_minor().await;
        let running = kubernetes_service::others(backend, identity.place).await?;
        backend.reader.check(&LEASES, Some(NAMESPACE))?;
        let plan = peers::plan(&Observed {
            own_host: &identity.hostname,
            own_minor: MINOR,
            reached,
            peers: &self.peers(),
            running: &running,
            now_s: Timestamp::now().as_second(),
        });
        if self.announced.as_ref() == Some(&plan) {
            return Ok(());
        }
        backend.registry.minor.set_awaited(plan.awaited.clone());
        // Written first, so that the other servers can know before any client does.
        identity_lease::renew(backend, &identity.hostname, self.id, plan.minor).await?;
        backend.registry.minor.raise(plan.minor);
        let serving = peers::version(plan.minor);
        if plan.minor < MINOR {
            let waiting_for = plan.awaited.join(",");
            tracing::info!(
                serving,
                waiting_for,
                "holding back new APIs until the older API servers are upgraded"
            );
        } else if self.announced.is_some() {
            tracing::info!(serving, "no older API server remains; serving the new APIs");
        }
        self.announced = Some(plan);
        Ok(())
    }

    fn peers(&mut self) -> Vec<Peer> {
        let mut peers = peers::peers(&self.backend.reader.list(&LEASES, Some(NAMESPACE)));
        let before = std::mem::take(&mut self.seen);
        for peer in &mut peers {
            let renewal = (peer.host.clone(), peer.renewed_s);
            let since = before.get(&renewal).copied().unwrap_or_else(Instant::now);
            peer.silent_s = since.elapsed().as_secs().cast_signed();
            self.seen.insert(renewal, since);
        }
        peers
    }
}
