//! Detects a Raft thread that is blocked on disk I/O and therefore cannot time out its own requests. `Watchdog`
//! notices the stall and `Pulse` notifies the waiters.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use keelson_store_mvcc::ApiError;
use tokio::sync::{Notify, oneshot};

/// The sign of life.
#[derive(Debug, Default)]
pub struct Pulse {
    rounds: AtomicU64,
    silent: AtomicBool,
    /// Rung when the thread is given up, for those who wait for it.
    given_up: Notify,
}

impl Pulse {
    /// The thread has gone round.
    pub fn beat(&self) {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        if self.is_silent() {
            self.silent.store(false, Ordering::Relaxed);
        }
    }

    /// Whether the thread has not gone round for too long.
    pub fn is_silent(&self) -> bool {
        self.silent.load(Ordering::Relaxed)
    }

    /// Waits for what the thread answers, or until it is given up.
    pub async fn answer<T>(&self, answered: oneshot::Receiver<T>) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            answer = answered => answer.map_err(|_| ApiError::Stopped),
            () = self.given_up.notified() => Err(ApiError::Timeout),
        }
    }
}

/// Looks at a `Pulse` now and then. It counts looks, not time: after a pause of the whole process the thread has its
/// chance first.
#[derive(Debug, Default)]
pub struct Watchdog {
    rounds: u64,
    in_vain: u32,
}

impl Watchdog {
    /// Looks again. After `most` looks at which nothing had happened the thread is silent, until it goes round again.
    pub fn look(&mut self, pulse: &Pulse, most: u32) -> bool {
        let rounds = pulse.rounds.load(Ordering::Relaxed);
        self.in_vain = if rounds == self.rounds {
            self.in_vain + 1
        } else {
            0
        };
        self.rounds = rounds;
        let silent = self.in_vain >= most;
        if silent {
            pulse.silent.store(true, Ordering::Relaxed);
            // At every look: somebody may have begun to wait just after the last one.
            pulse.given_up.notify_waiters();
        }
        silent
    }
}
