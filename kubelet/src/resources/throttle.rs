//! Limits concurrent starts, and delays removals while pods start or stop.
//!
//! A removal waits at most `REMOVALS_HELD_LONGEST`, and not at all when more than `REMOVALS_HELD_MAX` are queued.

use crate::settings::limits;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

/// The operations in progress.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    /// Starts that run or are queued, and pods being stopped.
    active: usize,
    /// Removals that wait.
    removals: usize,
}

impl Load {
    fn lets_remove(self) -> bool {
        self.active == 0 || self.removals > limits::REMOVALS_HELD_MAX
    }
}

/// The limits of one node. The semaphores are never closed.
pub struct Throttle {
    starts: Semaphore,
    removals: Semaphore,
    load: watch::Sender<Load>,
}

/// A start or stop in progress, which delays removals.
pub struct Activity<'a>(&'a watch::Sender<Load>);

/// Permission to create one sandbox or container.
pub struct StartPermit<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    _active: Activity<'a>,
}

impl Throttle {
    pub fn new(starts: usize) -> Self {
        Throttle {
            starts: Semaphore::new(starts),
            removals: Semaphore::new(limits::REMOVALS_MAX),
            load: watch::Sender::default(),
        }
    }

    /// Waits for a permit to create a sandbox or a container.
    pub async fn start(&self) -> StartPermit<'_> {
        let active = self.stop();
        StartPermit {
            _permit: self.starts.acquire().await.ok(),
            _active: active,
        }
    }

    /// Stopping a pod never waits, but delays removals.
    pub fn stop(&self) -> Activity<'_> {
        self.load.send_modify(|load| load.active += 1);
        Activity(&self.load)
    }

    /// Waits for a permit to remove something dead.
    pub async fn removal(&self) -> Option<SemaphorePermit<'_>> {
        self.removal_within(limits::REMOVALS_HELD_LONGEST).await
    }

    async fn removal_within(&self, longest: Duration) -> Option<SemaphorePermit<'_>> {
        let deadline = Instant::now() + longest;
        let _waiting = Waiting::new(&self.load);
        let permit = self.removals.acquire().await.ok();
        let mut load = self.load.subscribe();
        // The removal also proceeds after a timeout.
        let _ = tokio::time::timeout_at(deadline, load.wait_for(|load| load.lets_remove())).await;
        permit
    }
}

impl Drop for Activity<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|load| load.active -= 1);
    }
}

/// Counts as a removal that waits.
struct Waiting<'a>(&'a watch::Sender<Load>);

impl<'a> Waiting<'a> {
    fn new(load: &'a watch::Sender<Load>) -> Self {
        load.send_modify(|load| load.removals += 1);
        Waiting(load)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|load| load.removals -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use std::pin::pin;
    use std::task::Poll;

    const LONG: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn removals_wait_for_starts_and_stops() {
        let throttle = Throttle::new(1);
        let first = throttle.start().await;
        let mut second = pin!(throttle.start());
        assert!(poll!(&mut second).is_pending());
        let mut removal = pin!(throttle.removal_within(LONG));
        assert!(poll!(&mut removal).is_pending());
        drop(first);
        assert!(
            poll!(&mut removal).is_pending(),
            "the second start waits for its turn"
        );
        let Poll::Ready(second) = poll!(&mut second) else {
            panic!("the first start is over");
        };
        drop(second);
        let stop = throttle.stop();
        assert!(poll!(&mut removal).is_pending());
        drop(stop);
        assert!(poll!(&mut removal).is_ready());
    }

    #[tokio::test]
    async fn a_removal_is_held_only_so_long() {
        let throttle = Throttle::new(1);
        let _start = throttle.start().await;
        assert!(throttle.removal_within(Duration::ZERO).await.is_some());
    }

    #[tokio::test]
    async fn so_many_removals_wait_and_no_more() {
        let throttle = Throttle::new(1);
        let _start = throttle.start().await;
        let removal = || Box::pin(throttle.removal_within(LONG));
        let mut held: Vec<_> = (0..limits::REMOVALS_HELD_MAX).map(|_| removal()).collect();
        for one in &mut held {
            assert!(poll!(one).is_pending());
        }
        let mut one_more = removal();
        assert!(poll!(&mut one_more).is_pending(), "others came before it");
        assert!(poll!(&mut held[0]).is_ready(), "too many wait: the first goes");
        assert!(poll!(&mut held[1]).is_pending(), "as many as may wait are left");
    }
}
