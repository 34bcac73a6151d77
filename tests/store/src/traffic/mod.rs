//! Concurrent clients of a cluster: keys and transactions, leases, watchers, and compaction.
//!
//! They continue through every fault, fail over when a member does not respond, and record requests and responses.
//! `calm` stops the writers; `finish` waits until watchers have caught up and returns the history.

mod compactions;
mod keys;
mod leases;
mod watchers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use keelson_store_sim::chance::Chance;
use keelson_store_sim::client::FAULTS;
use keelson_store_sim::watching::Truth;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};

use crate::cluster::Cluster;
use crate::record::{History, Recorder};

/// Clients of keys.
const KEY_CLIENTS: u64 = 5;
/// Clients of leases.
const LEASE_CLIENTS: u64 = 2;
/// How long a client waits for an answer before nobody knows.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client waits for a connection.
const CONNECT: Duration = Duration::from_millis(500);
/// How long watchers may take to see everything once all is well.
const CATCH_UP: Duration = Duration::from_secs(30);

/// What all clients share.
#[derive(Clone)]
struct Shared {
    recorder: Arc<Recorder>,
    urls: Arc<Vec<String>>,
    tls: Option<ClientTlsConfig>,
    /// Writers end when it is true.
    calm: watch::Receiver<bool>,
    /// Watchers end when they have seen this revision.
    goal: watch::Receiver<i64>,
    /// Guards when the key of each lease was first seen to be gone.
    gone: Arc<Mutex<BTreeMap<i64, Instant>>>,
    /// Up to where the watcher of leases' keys has seen everything.
    seen: Arc<AtomicI64>,
    /// Guards the history that was read before it was compacted.
    truth: Arc<Mutex<Truth>>,
}

/// Clients at work.
pub struct Traffic {
    pub recorder: Arc<Recorder>,
    runtime: Runtime,
    calm: watch::Sender<bool>,
    goal: watch::Sender<i64>,
    shared: Shared,
    writers: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<()>>,
}

impl Traffic {
    /// Starts all clients but the one that compacts.
    pub fn start(cluster: &Cluster, seed: u64) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?;
        let recorder = Arc::new(Recorder::default());
        let (calm, calmed) = watch::channel(false);
        let (goal, goals) = watch::channel(i64::MAX);
        let shared = Shared {
            recorder: recorder.clone(),
            urls: Arc::new(cluster.client_urls()),
            tls: cluster.client_tls()?,
            calm: calmed,
            goal: goals,
            gone: Arc::default(),
            seen: Arc::default(),
            truth: Arc::default(),
        };
        let mut chance = Chance::new(seed);
        let mut writers = Vec::new();
        for _ in 0..KEY_CLIENTS {
            writers.push(runtime.spawn(keys::run(shared.clone(), chance.fork())));
        }
        for _ in 0..LEASE_CLIENTS {
            writers.push(runtime.spawn(leases::run(shared.clone(), chance.fork())));
        }
        let watchers = watchers::KINDS
            .iter()
            .map(|kind| runtime.spawn(watchers::run(shared.clone(), kind, chance.fork())))
            .collect();
        Ok(Self {
            recorder,
            runtime,
            calm,
            goal,
            shared,
            writers,
            watchers,
        })
    }

    /// Has history compacted from now on.
    pub fn compact(&mut self, chance: Chance) {
        let compacting = compactions::run(self.shared.clone(), chance);
        self.writers.push(self.runtime.spawn(compacting));
    }

    /// The history that was compacted, for whoever judges. The clients that write have ended.
    pub fn truth(&self) -> Truth {
        std::mem::take(&mut *self.shared.truth.lock())
    }

    /// Operations from now on are on keys of their own.
    pub fn next_epoch(&self) {
        self.recorder.epoch.fetch_add(1, Ordering::Relaxed);
    }

    /// Ends the writers; what they have begun is recorded.
    pub fn calm(&mut self) -> anyhow::Result<()> {
        self.calm.send_replace(true);
        for writer in std::mem::take(&mut self.writers) {
            self.runtime.block_on(writer).context("a client panicked")?;
        }
        Ok(())
    }

    /// Waits until watchers have seen everything up to a revision, and gives the history.
    pub fn finish(mut self, revision: i64) -> anyhow::Result<History> {
        self.goal.send_replace(revision);
        for watcher in std::mem::take(&mut self.watchers) {
            let ended = self
                .runtime
                .block_on(async { tokio::time::timeout(CATCH_UP, watcher).await });
            match ended {
                Ok(ended) => ended.context("a watcher panicked")?,
                Err(_) => bail!("a watcher has not seen revision {revision} after {CATCH_UP:?}"),
            }
        }
        let gone = self.shared.gone.lock().clone();
        Ok(self.recorder.take(&gone))
    }

    /// Runs one request to its end on the clients' runtime.
    pub fn block_on<T>(&self, request: impl Future<Output = T>) -> T {
        self.runtime.block_on(request)
    }
}

/// A connection to one member.
pub async fn connect(url: &str) -> anyhow::Result<Channel> {
    connect_with(url, None).await
}

/// A connection to one member, with certificates if there are any.
pub async fn connect_with(url: &str, tls: Option<&ClientTlsConfig>) -> anyhow::Result<Channel> {
    let mut endpoint = Endpoint::from_shared(url.to_owned())?
        .connect_timeout(CONNECT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(Duration::from_secs(1))
        .keep_alive_timeout(Duration::from_secs(1));
    if let Some(tls) = tls {
        endpoint = endpoint.tls_config(tls.clone())?;
    }
    Ok(tokio::time::timeout(2 * CONNECT, endpoint.connect()).await??)
}

/// Whether a fault explains this: the connection broke, or the member says that it waited in vain.
fn is_of_a_fault(status: &Status) -> bool {
    let broke = std::error::Error::source(status).is_some();
    broke || FAULTS.iter().any(|fault| fault.text() == status.message())
}

/// A client's connection: kept while it works, made to another member when it does not.
struct Link {
    shared: Shared,
    chance: Chance,
    channel: Option<Channel>,
}

impl Link {
    fn new(shared: Shared, chance: Chance) -> Self {
        Self {
            shared,
            chance,
            channel: None,
        }
    }

    /// A channel to some member; `None` when calm has come.
    async fn channel(&mut self) -> Option<Channel> {
        while !*self.shared.calm.borrow() {
            if let Some(channel) = &self.channel {
                return Some(channel.clone());
            }
            self.channel = self.any().await;
        }
        None
    }

    /// A channel to some member, if that one can be reached.
    async fn any(&mut self) -> Option<Channel> {
        let url = &self.shared.urls[self.chance.place(self.shared.urls.len())];
        match connect_with(url, self.shared.tls.as_ref()).await {
            Ok(channel) => Some(channel),
            Err(_) => {
                // A refused connection fails at once.
                tokio::time::sleep(Duration::from_millis(50)).await;
                None
            }
        }
    }

    /// The member does not answer, or another's answers are wanted.
    fn leave(&mut self) {
        self.channel = None;
    }
}
