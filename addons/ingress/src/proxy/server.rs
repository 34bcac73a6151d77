//! Accepts connections, spreads them over the worker threads, and closes them when idle or at shutdown.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use keelson_base::Shutdown;
use keelson_base::listener::{self, ConnectionLimiter};
use keelson_base::tls::{self, Offer, Verifier};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::activity::Activity;
use super::client_certificate::ClientVerifier;
use super::connection::Connection;
use super::datagrams;
use super::headers::Origin;
use super::pipeline::Entry;
use super::pool::Pool;
use super::serving::Acceptors;
use super::shared::Shared;
use super::sockets::Sockets;
use crate::limits::{CLOSING_NOTICE, DEFAULT_WORKERS_MAX, DRAIN_TIMEOUT, HANDOVER_PAUSE_MAX};
use crate::routing::frontend::{Frontend, Transport};

pub struct Server {
    shared: Arc<Shared>,
    tls: Acceptors,
    workers: Vec<Worker>,
    turn: AtomicUsize,
    pub sockets: Sockets,
    connections: TaskTracker,
    /// The connections from before `retiring` was set, except WebSockets.
    earlier: TaskTracker,
    retiring: Shutdown,
    draining: Shutdown,
    /// The ports of all Gateways share one limit.
    gateway_connections: ConnectionLimiter,
}

/// A thread with a runtime of its own, which lives as long as the process.
struct Worker {
    runtime: Handle,
    pool: Arc<Pool>,
}

impl Worker {
    fn start(shared: &Shared) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let pool = Arc::new(Pool::new(shared.metrics.retries.clone())?);
        let worker = Self {
            runtime: runtime.handle().clone(),
            pool: pool.clone(),
        };
        std::thread::Builder::new()
            .name("proxy".to_owned())
            .spawn(move || runtime.block_on(pool.sweep()))?;
        Ok(worker)
    }
}

impl Server {
    pub fn start(shared: &Arc<Shared>, workers: Option<NonZeroUsize>) -> anyhow::Result<Arc<Self>> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let workers = workers.map_or(cpus.min(DEFAULT_WORKERS_MAX), usize::from);
        let alpn = ["h2", "http/1.1", "http/1.0"];
        let config = |verifier| tls::server_config(shared.clone(), verifier, &alpn, &Offer::default());
        Ok(Arc::new(Self {
            shared: shared.clone(),
            tls: Acceptors {
                usual: config(tls::client_verifier(None)?)?.into(),
                asking: config(Arc::new(Verifier::new(ClientVerifier::new(None))))?.into(),
            },
            workers: (0..workers)
                .map(|_| Worker::start(shared))
                .collect::<Result<_, _>>()?,
            turn: AtomicUsize::new(0),
            sockets: Sockets::default(),
            connections: TaskTracker::new(),
            earlier: TaskTracker::new(),
            retiring: Shutdown::default(),
            draining: Shutdown::default(),
            gateway_connections: ConnectionLimiter::new(shared.policy),
        }))
    }

    /// Accepts connections in the background until the result is set or `drain` is called, and then drains them.
    pub fn listen(self: &Arc<Self>, listener: TcpListener, https: bool) -> Shutdown {
        let closing = Shutdown::default();
        let (server, draining) = (self.clone(), closing.clone());
        let serve = move |stream, admitted| {
            server.connections.track_future(server.clone().supervise(
                stream,
                admitted,
                https,
                None,
                draining.clone(),
            ))
        };
        let accept = listener::accept(listener, self.shared.policy, closing.clone(), serve);
        let (all, own) = (self.draining.clone(), closing.clone());
        self.connections.spawn(async move {
            tokio::select! {
                biased;
                () = all.wait() => own.set(),
                () = accept => {}
            }
        });
        closing
    }

    /// Accepts connections until `closing` is set, and then drains them.
    pub(super) fn listen_for_gateway(
        self: &Arc<Self>,
        listener: TcpListener,
        frontend: watch::Receiver<Arc<Frontend>>,
        closing: Shutdown,
    ) {
        let (server, draining, is_tls) = (
            self.clone(),
            closing.clone(),
            frontend.borrow().transport == Transport::Tls,
        );
        let serve = move |stream, at_port: listener::Connection| {
            let entry = Entry {
                frontend: frontend.clone(),
                server_name: String::new(),
            };
            let (own, draining) = (server.clone(), draining.clone());
            server.connections.track_future(async move {
                let Some(admitted) = own.gateway_connections.admit(at_port.peer()) else {
                    return;
                };
                tokio::select! {
                    () = own.supervise(stream, admitted.clone(), is_tls, Some(entry), draining) => {}
                    () = admitted.evicted() => {}
                }
            })
        };
        // The port's own limit is out of reach, because only the shared one knows which connections are idle.
        let mut policy = self.shared.policy;
        policy.connections_max *= 2;
        policy.per_source_max *= 2;
        self.connections
            .spawn(listener::accept(listener, policy, closing, serve));
    }

    pub(super) fn relay_datagrams(
        &self,
        socket: std::net::UdpSocket,
        frontend: watch::Receiver<Arc<Frontend>>,
        closing: Shutdown,
    ) -> std::io::Result<()> {
        let _worker = self.next_worker().runtime.enter();
        let relay = datagrams::serve(self.shared.clone(), socket.try_into()?, frontend, closing);
        self.connections.spawn(relay);
        Ok(())
    }

    fn next_worker(&self) -> &Worker {
        &self.workers[self.turn.fetch_add(1, Ordering::Relaxed) % self.workers.len()]
    }

    /// The first step of a restart: lets the open connections finish, and goes on serving new ones.
    pub async fn retire(&self) {
        self.shared.is_ending.store(true, Ordering::Relaxed);
        self.retiring.set();
        self.earlier.close();
        self.earlier.wait().await;
    }

    /// The second step. New connections wait for the next process, so the last requests get little time.
    pub async fn make_way(&self) {
        self.shared.paused.set();
        _ = tokio::time::timeout(HANDOVER_PAUSE_MAX, self.drain()).await;
    }

    /// Closes the listeners and waits for open requests, at most for `DRAIN_TIMEOUT`.
    pub async fn drain(&self) {
        self.draining.set();
        self.connections.close();
        self.connections.wait().await;
    }

    /// Cancelled when the connection is evicted.
    async fn supervise(
        self: Arc<Self>,
        stream: TcpStream,
        admitted: listener::Connection,
        https: bool,
        entry: Option<Entry>,
        draining: Shutdown,
    ) {
        let (peer, Ok(stream)) = (admitted.peer(), stream.into_std()) else {
            return;
        };
        let worker = self.next_worker();
        let activity = Activity::new(self.shared.clone(), admitted);
        let connection = Connection {
            shared: self.shared.clone(),
            pool: worker.pool.clone(),
            peer: Origin::new(peer.ip(), https),
            activity: activity.clone(),
            entry,
            asked_for_certificate: false,
            certificate: None,
            tunnel: None.into(),
        };
        let (close, closing) = oneshot::channel();
        let earlier = (!self.retiring.is_set()).then(|| self.earlier.token());
        let is_earlier = earlier.is_some();
        let serve = connection.serve(stream, https.then(|| self.tls.clone()), closing, earlier);
        // A busy client learns from a response that the connection ends, and so loses no request.
        let retired = async {
            self.retiring.wait().await;
            tokio::time::sleep(CLOSING_NOTICE).await;
        };
        let task = AbortOnDropHandle::new(worker.runtime.spawn(serve));
        let expired = async {
            let grace = tokio::select! {
                () = activity.idle() => DRAIN_TIMEOUT.min(self.shared.policy.idle_timeout),
                () = retired, if is_earlier => DRAIN_TIMEOUT,
                () = draining.wait() => DRAIN_TIMEOUT,
            };
            if draining.is_set() && !activity.has_requests() {
                tokio::time::sleep(CLOSING_NOTICE).await;
            }
            drop(close);
            tokio::time::sleep(grace).await;
        };
        tokio::select! {
            outcome = task => {
                if let Ok(Err(error)) = outcome {
                    tracing::debug!(%peer, %error, "client connection failed");
                }
            }
            () = expired => {}
        }
    }
}
