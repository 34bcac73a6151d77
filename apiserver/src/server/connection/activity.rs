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
    /// When the last request was answered, or the connection opened.
    idle_since: Instant,
}

/// A request that is being answered, until this is dropped.
#[derive(Debug)]
pub struct Asked(Activity);

/// Of a connection that opens now.
impl Default for Activity {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State {
            running: 0,
            idle_since: Instant::now(),
        })))
    }
}

impl Activity {
    pub fn asked(&self) -> Asked {
        self.0.lock().running += 1;
        Asked(self.clone())
    }

    /// Returns once nothing has been asked for so long.
    pub async fn idle_for(&self, patience: Duration) {
        loop {
            let look = self.0.lock().idle_at(patience, Instant::now());
            match look {
                Some(again) => tokio::time::sleep_until(again.into()).await,
                None => return,
            }
        }
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.running -= 1;
        state.idle_since = Instant::now();
    }
}

impl State {
    /// When the connection will have been idle for so long, if it stays as it is; `None`: it has.
    fn idle_at(&self, patience: Duration, now: Instant) -> Option<Instant> {
        match self.running {
            0 => Some(self.idle_since + patience).filter(|end| *end > now),
            _ => Some(now + patience),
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
