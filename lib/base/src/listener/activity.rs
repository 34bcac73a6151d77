//! Tracks a connection's open requests and idle time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The requests of one connection.
#[derive(Clone, Debug)]
pub struct Activity(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    running: usize,
    /// When the last request ended, or the connection opened.
    idle_since: Instant,
    has_requests: bool,
    /// Set on a closing connection, so that a client that ignores GOAWAY cannot keep it open with new requests.
    ignores_requests: bool,
}

/// Keeps its connection from being idle until it is dropped.
#[derive(Debug)]
pub struct OpenRequest(Option<Activity>);

/// The activity of a connection that opens now.
impl Default for Activity {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State::new())))
    }
}

impl Activity {
    /// Begins a request.
    pub fn asked(&self) -> OpenRequest {
        let mut state = self.0.lock();
        if state.ignores_requests {
            return OpenRequest(None);
        }
        state.running += 1;
        state.has_requests = true;
        OpenRequest(Some(self.clone()))
    }

    /// Returns once no request has been open for `timeout`.
    pub async fn idle_for(&self, timeout: Duration) {
        loop {
            let next_check = self.0.lock().idle_at(timeout, Instant::now());
            match next_check {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => return,
            }
        }
    }

    /// `None` while a request is open.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let state = self.0.lock();
        (state.running == 0).then_some(state.idle_since)
    }

    pub(super) fn has_requests(&self) -> bool {
        self.0.lock().has_requests
    }

    pub(super) fn ignore_new_requests(&self) {
        self.0.lock().ignores_requests = true;
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        if let Some(activity) = &self.0 {
            let mut state = activity.0.lock();
            state.running -= 1;
            state.idle_since = Instant::now();
        }
    }
}

impl State {
    fn new() -> Self {
        Self {
            running: 0,
            idle_since: Instant::now(),
            has_requests: false,
            ignores_requests: false,
        }
    }

    /// The earliest time at which the connection can have been idle for `timeout`; `None` if it has been.
    fn idle_at(&self, timeout: Duration, now: Instant) -> Option<Instant> {
        match self.running {
            0 => Some(self.idle_since + timeout).filter(|end| *end > now),
            _ => Some(now + timeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_idle_once_its_last_answer_is_old() {
        let start = Instant::now();
        let second = |count: u64| start + Duration::from_secs(count);
        for (running, now, want) in [
            (0, 0, Some(10)),
            (0, 9, Some(10)),
            (0, 10, None),
            (0, 99, None),
            (1, 9, Some(19)),
            (1, 99, Some(109)),
        ] {
            let state = State {
                running,
                idle_since: start,
                ..State::new()
            };
            let looks = state.idle_at(Duration::from_secs(10), second(now));
            assert_eq!(looks, want.map(second), "{running} running after {now} s");
        }
    }

    #[tokio::test]
    async fn an_answer_keeps_it_in_use_until_it_is_dropped() {
        let activity = Activity::default();
        let patience = Duration::from_millis(1);
        let (one, other) = (activity.asked(), activity.asked());
        drop(one);
        let much_later = Instant::now() + Duration::from_secs(60);
        assert!(activity.0.lock().idle_at(patience, much_later).is_some());
        drop(other);
        activity.idle_for(patience).await;
        assert_eq!(activity.0.lock().running, 0);
    }
}
