//! Inactivity timeouts. Progress only moves a deadline; timers read it again when they fire.

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use keelson_base::listener::{self, OpenRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use super::error::Error;
use super::rate::Permit;
use super::reserve::Slot;
use super::shared::Shared;

/// The activity of one client connection.
pub struct Activity {
    shared: Arc<Shared>,
    /// The connection's place at its port.
    pub admitted: listener::Connection,
    state: Mutex<State>,
}

struct State {
    has_requests: bool,
    exchanges: usize,
    /// The latest deadline of the open exchanges, or the time of the last progress if there are none.
    busy_until: Instant,
    /// Left running by the last exchange. Registering and cancelling one for each request would cost more.
    timer: Option<Pin<Box<Sleep>>>,
}

/// The connection's timer, or a new one if that is in use.
struct Timer<'a> {
    activity: &'a Activity,
    sleep: Option<Pin<Box<Sleep>>>,
}

impl Timer<'_> {
    /// Completes at `deadline` or earlier.
    fn at_most_until(&mut self, deadline: Instant) -> Pin<&mut Sleep> {
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if sleep.is_elapsed() || sleep.deadline() > deadline {
            sleep.as_mut().reset(deadline);
        }
        sleep.as_mut()
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        // Another timer is dropped after the lock is released.
        std::mem::swap(&mut self.activity.state.lock().timer, &mut self.sleep);
    }
}

impl Activity {
    pub fn new(shared: Arc<Shared>, admitted: listener::Connection) -> Arc<Self> {
        shared.metrics.connections.inc();
        Arc::new(Self {
            shared,
            admitted,
            state: Mutex::new(State {
                has_requests: false,
                exchanges: 0,
                busy_until: Instant::now(),
                timer: None,
            }),
        })
    }

    /// Keeps the connection from counting as idle before `deadline`.
    pub fn extend(&self, deadline: Instant) {
        let mut state = self.state.lock();
        state.has_requests = true;
        state.busy_until = state.busy_until.max(deadline);
    }

    pub fn has_requests(&self) -> bool {
        self.state.lock().has_requests
    }

    /// Returns when the client has stopped sending requests or reading responses.
    pub async fn idle(&self) {
        let timeout = self.shared.policy.idle_timeout;
        tokio::time::sleep(self.shared.policy.header_timeout.min(timeout)).await;
        if !self.has_requests() {
            return;
        }
        loop {
            let (since, now) = (self.state.lock().busy_until, Instant::now());
            if since + timeout <= now {
                return;
            }
            sleep_until(since.min(now) + timeout).await;
        }
    }

    pub fn begin(self: &Arc<Self>, timeout: Duration, requester: Requester) -> Result<Arc<Exchange>, Error> {
        let now = Instant::now();
        self.state.lock().exchanges += 1;
        self.extend(now + timeout);
        let others = self.shared.metrics.in_flight.inc();
        let mut exchange = Exchange {
            activity: self.clone(),
            timeout,
            deadline: OnceLock::new(),
            upload_timeout: Mutex::default(),
            progressed: Mutex::new(now),
            too_large: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            stalled: AtomicBool::new(false),
            _permit: requester.permit,
            _open: self.admitted.request(),
            slot: None,
        };
        if others >= self.shared.requests_max {
            let slot = self.shared.reserve.take(requester.client, requester.namespace);
            exchange.slot = Some(slot.ok_or(Error::Overloaded)?);
        }
        Ok(Arc::new(exchange))
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.shared.metrics.connections.dec();
    }
}

/// Whose limits a request counts against.
#[derive(Clone)]
pub struct Requester<'a> {
    pub client: IpAddr,
    pub namespace: &'a str,
    pub permit: Option<Permit>,
}

/// A request and its response. It times out when neither direction makes progress.
pub struct Exchange {
    activity: Arc<Activity>,
    timeout: Duration,
    /// Ends the exchange even while it makes progress.
    pub deadline: OnceLock<Instant>,
    upload_timeout: Mutex<Option<Duration>>,
    progressed: Mutex<Instant>,
    /// Set when the request body exceeds its limit, which HTTP/2 reports only as a reset stream.
    pub too_large: AtomicBool,
    /// Set when a body times out, which the backend's connection reports as its own failure.
    pub stalled: AtomicBool,
    /// Likewise when a body is malformed or incomplete.
    pub broken: AtomicBool,
    _permit: Option<Permit>,
    _open: OpenRequest,
    slot: Option<Slot>,
}

impl Exchange {
    fn current_timeout(&self) -> Duration {
        self.upload_timeout.lock().unwrap_or(self.timeout)
    }

    pub fn set_upload_timeout(&self, timeout: Option<Duration>) {
        *self.upload_timeout.lock() = timeout;
        self.progress();
    }

    /// Replaces an error of the backend's connection if the request body has caused it.
    pub fn cause_of(&self, error: Error) -> Error {
        if self.stalled.load(Ordering::Relaxed) {
            Error::Timeout
        } else if self.broken.load(Ordering::Relaxed) {
            Error::BrokenBody
        } else {
            error
        }
    }

    pub fn progress(&self) {
        let now = Instant::now();
        *self.progressed.lock() = now;
        self.activity.extend(now + self.current_timeout());
    }

    pub async fn timed_out(&self) {
        let mut timer = Timer {
            activity: &self.activity,
            sleep: self.activity.state.lock().timer.take(),
        };
        // Saves reading the clock. If it is long ago, the timer fires early.
        let mut now = *self.progressed.lock();
        loop {
            let idle_until = *self.progressed.lock() + self.current_timeout();
            let deadline = self.deadline.get().map_or(idle_until, |end| idle_until.min(*end));
            if deadline <= now {
                return;
            }
            // The end of the upload can bring the deadline forward.
            timer.at_most_until(deadline.min(now + self.timeout)).await;
            now = Instant::now();
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.activity.shared.metrics.in_flight.dec();
        let mut state = self.activity.state.lock();
        state.exchanges -= 1;
        if state.exchanges == 0 {
            state.busy_until = *self.progressed.get_mut();
        }
    }
}
