//! One admitted connection: its slot, its timeouts and its orderly close.

use std::fmt::Display;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::limiter::Key;
use super::{Activity, ConnectionLimiter, Held, OpenRequest, Policy};

/// A handle to an admitted connection. Its slot is free once all clones are dropped.
#[derive(Clone, Debug)]
pub struct Connection(Arc<Slot>);

#[derive(Debug)]
struct Slot {
    limiter: ConnectionLimiter,
    key: Key,
    peer: SocketAddr,
    state: Arc<State>,
}

/// The part of a connection that the port's table shares.
#[derive(Debug, Default)]
pub(super) struct State {
    activity: Activity,
    authenticated: AtomicBool,
    /// The socket has outlived its HTTP connection.
    upgraded: AtomicBool,
    evicted: AtomicBool,
    eviction: Notify,
    closing: Notify,
    /// The blocked reader and writer of a [`Held`] stream, which an eviction wakes.
    pub(super) blocked: Mutex<[Option<Waker>; 2]>,
}

impl Connection {
    pub(super) fn new(limiter: ConnectionLimiter, key: Key, peer: SocketAddr, state: Arc<State>) -> Self {
        Self(Arc::new(Slot {
            limiter,
            key,
            peer,
            state,
        }))
    }

    pub fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    /// Exempts the connection from the limit per source. Call it once the client has shown valid credentials.
    pub fn set_authenticated(&self) {
        self.state().authenticated.store(true, Ordering::Relaxed);
    }

    /// Marks the connection as busy until the result is dropped. [`Self::serve_http`] does this itself.
    pub fn request(&self) -> OpenRequest {
        self.state().activity.asked()
    }

    /// Makes [`Self::drive`] close the connection after its open requests.
    pub fn close(&self) {
        self.state().closing.notify_one();
    }

    /// Ties the slot to `io`, which may outlive the connection's task. [`Self::serve_http`] does this itself.
    pub fn hold<I>(&self, io: I) -> Held<I> {
        Held::new(io, self.clone())
    }

    /// Returns once the slot has been given to another connection.
    pub async fn evicted(&self) {
        let eviction = self.state().eviction.notified();
        if !self.state().is_evicted() {
            eviction.await;
        }
    }

    /// Runs a handshake within its timeout. Failures are logged at debug level.
    pub async fn handshake<T, E: Display>(&self, handshake: impl Future<Output = Result<T, E>>) -> Option<T> {
        let peer = self.peer();
        match tokio::time::timeout(self.policy().handshake_timeout, handshake).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) => tracing::debug!(%error, %peer, "TLS handshake failed"),
            Err(_) => tracing::debug!(%peer, "TLS handshake timed out"),
        }
        None
    }

    /// Polls a protocol's connection future under the header and idle timeouts. At a timeout or after
    /// [`Self::close`] it calls `shut_down` and lets the open requests finish. `None` means that the client did not
    /// cooperate, and the caller must drop the connection.
    pub async fn drive<T, F: Future<Output = T>>(
        &self,
        mut serving: Pin<&mut F>,
        shut_down: impl FnOnce(Pin<&mut F>),
    ) -> Option<T> {
        let state = self.state();
        let mut outcome = tokio::select! {
            biased;
            outcome = serving.as_mut() => Some(outcome),
            () = state.closing.notified() => None,
            () = self.timed_out() => None,
        };
        if outcome.is_none() {
            shut_down(serving.as_mut());
            outcome = tokio::select! {
                biased;
                outcome = serving => Some(outcome),
                () = self.drained() => None,
            };
        }
        state.upgraded.store(outcome.is_some(), Ordering::Relaxed);
        outcome
    }

    async fn timed_out(&self) {
        let (policy, activity) = (self.policy(), &self.state().activity);
        tokio::time::sleep(policy.header_timeout.min(policy.idle_timeout)).await;
        if activity.has_requests() {
            activity.idle_for(policy.idle_timeout).await;
        }
    }

    async fn drained(&self) {
        let (policy, state) = (self.policy(), self.state());
        tokio::time::sleep(policy.close_timeout).await;
        state.activity.ignore_new_requests();
        // The end of a large response can still be buffered for a slow reader.
        let linger = match state.is_authenticated() {
            true => policy.idle_timeout,
            false => policy.close_timeout,
        };
        if state.activity.has_requests() {
            state.activity.idle_for(linger).await;
        }
    }

    pub(super) fn policy(&self) -> &Policy {
        &self.0.limiter.policy
    }

    pub(super) fn state(&self) -> &State {
        &self.0.state
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limiter.release(self.key);
    }
}

impl State {
    pub(super) fn is_authenticated(&self) -> bool {
        self.authenticated.load(Ordering::Relaxed)
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.evicted.load(Ordering::SeqCst)
    }

    /// `None` while it is busy.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let upgraded = self.upgraded.load(Ordering::Relaxed);
        self.activity.idle_since().filter(|_| !upgraded)
    }

    pub(super) fn evict(&self) {
        self.evicted.store(true, Ordering::SeqCst);
        self.eviction.notify_waiters();
        self.blocked.lock().iter().flatten().for_each(Waker::wake_by_ref);
    }
}
