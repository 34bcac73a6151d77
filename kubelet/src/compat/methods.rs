//! Methods whose names or signatures changed.

use crate::pods::Pods;
use crate::resources::shares::{Owner, Work};
use crate::resources::throttle::{StartPermit, Throttle};
use crate::resources::volumes::csi::held::{Held, Id, VolumeLock};
use crate::resources::{devices, release};
use crate::rules::eviction::pressure::{Conditions, Pressure, Scope, Shortage};
use crate::server::handshake::Handshake;
use crate::server::stats::{PodStats, summary::Summary, volumes::VolumeStats};
use crate::settings::thresholds::{Left, Thresholds};
use crate::worker::{Host, Mailbox, probes::Probes};
use jiff::Timestamp;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_rustls::server::TlsStream;

impl Pressure {
    /// Evaluates one observation of the node.
    #[deprecated(since = "0.6.0")]
    pub fn look(
        &mut self,
        thresholds: &Thresholds,
        left: &Left,
        now: Timestamp,
    ) -> (Conditions, Option<Shortage>) {
        let now = now.duration_since(Timestamp::MIN).unsigned_abs();
        let (conditions, deficits) = self.observe(thresholds, &[(Scope::Node, *left)], now);
        (
            conditions,
            deficits.into_iter().next().map(|deficit| deficit.shortage),
        )
    }
}

impl Probes {
    #[deprecated(since = "0.4.0")]
    pub fn new(host: Arc<Host>, mailbox: Arc<Mailbox>) -> Self {
        Self::with(host.as_ref().into(), mailbox)
    }
}

impl Pods {
    #[deprecated(since = "0.4.0")]
    pub fn new(host: Arc<Host>, found: &HashMap<String, Vec<(String, i32)>>) -> Arc<Self> {
        let numa = host.config.numa().unwrap_or_else(|error| {
            tracing::error!(%error, "the topology and memory managers are off");
            Default::default()
        });
        let placements = host.placements(numa);
        if let Err(error) = placements.restore() {
            tracing::error!(%error, "cannot restore the pods' NUMA placements");
        }
        Self::with(host, found, placements, Vec::new())
    }
}

impl Summary {
    #[deprecated(since = "0.4.0")]
    pub fn render(
        &mut self,
        host: &Host,
        pods: &[PodStats],
        volumes: &[VolumeStats],
        runtime_pid: Option<u32>,
    ) -> serde_json::Value {
        let directories = crate::loops::eviction::node::Directories::assumed(&host.settings);
        self.document(
            &host.settings,
            &host.cgroups,
            &directories,
            pods,
            volumes,
            runtime_pid,
        )
    }
}

/// A stopped pod still holds something.
#[derive(Debug, thiserror::Error)]
#[deprecated(since = "0.4.0")]
pub enum ReleaseError {
    #[error(transparent)]
    Claims(#[from] devices::Error),
    #[error("{0}")]
    Volumes(String),
}

impl Host {
    #[deprecated(since = "0.4.0")]
    pub async fn release(&self, pod_uid: &str) -> Result<(), ReleaseError> {
        let released = release::release(pod_uid, self.cpus.as_deref(), &self.claims, &self.volumes).await;
        released.map_err(|error| match error {
            release::Error::Claims(error) => ReleaseError::Claims(error),
            release::Error::Volumes(error) => ReleaseError::Volumes(error.to_string()),
        })
    }
}

impl Throttle {
    #[deprecated(since = "0.6.0")]
    pub async fn start(&self) -> StartPermit<'_> {
        self.start_for(Owner::default(), Work::New).await
    }

    #[deprecated(since = "0.6.0")]
    pub async fn removal(&self) -> Option<SemaphorePermit<'_>> {
        static PERMITS: Semaphore = Semaphore::const_new(crate::settings::limits::REMOVALS_MAX);
        let _share = self.removal_for(Owner::default()).await;
        PERMITS.acquire().await.ok()
    }
}

impl Held {
    #[deprecated(since = "0.4.0")]
    pub fn turn(&self, id: &Id) -> VolumeLock {
        self.lock_of(id)
    }
}

impl Handshake {
    /// Gives up after `limit`, so that silent clients cannot use up the server's connections.
    #[deprecated(since = "0.4.0")]
    pub async fn accept_within(
        &self,
        stream: TcpStream,
        limit: std::time::Duration,
    ) -> io::Result<TlsStream<TcpStream>> {
        tokio::time::timeout(limit, self.accept(stream)).await?
    }
}
