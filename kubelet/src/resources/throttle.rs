//! Limits concurrent starts, and delays removals while pods start or stop.
//!
//! A removal waits at most `REMOVALS_HELD_LONGEST`, and not at all when more than `REMOVALS_HELD_MAX` are queued.

use super::shares::{Exceeded, Owner, Share, Shares, Work};
use crate::rules::runtime::labels;
use crate::settings::limits;
use crate::settings::pools::{self, Pool};
use k8s_openapi::api::core::v1::Pod;
use std::time::Duration;
use tokio::sync::watch;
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

/// The limits of one node.
pub struct Throttle {
    starts: Shares,
    removals: Shares,
    listed_bytes: Shares,
    load: watch::Sender<Load>,
}

/// A start or stop in progress, which delays removals.
pub struct Activity<'a>(&'a watch::Sender<Load>);

/// Permission to create one sandbox or container.
pub struct StartPermit<'a> {
    _share: Share,
    _active: Activity<'a>,
}

impl Throttle {
    pub fn new(starts: usize) -> Self {
        Throttle {
            starts: Shares::new(Pool::slots("starts", starts)),
            removals: Shares::new(pools::REMOVALS),
            listed_bytes: Shares::new(pools::LISTED_BYTES),
            load: watch::Sender::default(),
        }
    }

    /// Waits for a permit to create a sandbox or a container.
    pub(crate) async fn start_for(&self, owner: Owner, work: Work) -> StartPermit<'_> {
        let active = self.stop();
        StartPermit {
            _share: self.starts.wait_as(work, owner, 1).await,
            _active: active,
        }
    }

    /// Takes the pod's room in the runtime's lists, which it keeps for as long as the runtime has its sandbox.
    pub(crate) fn room_in_lists(&self, pod: &Pod) -> Result<Share, Exceeded> {
        let bytes = labels::listed_bytes(pod).saturating_sub(pools::LISTED_BYTES_FREE);
        self.listed_bytes.take(Owner::of(pod), bytes)
    }

    /// Stopping a pod never waits, but delays removals.
    pub fn stop(&self) -> Activity<'_> {
        self.load.send_modify(|load| load.active += 1);
        Activity(&self.load)
    }

    /// Waits for a permit to remove something dead.
    pub(crate) async fn removal_for(&self, owner: Owner) -> Share {
        self.removal_within(owner, limits::REMOVALS_HELD_LONGEST).await
    }

    async fn removal_within(&self, owner: Owner, longest: Duration) -> Share {
        let deadline = Instant::now() + longest;
        let _waiting = Waiting::new(&self.load);
        let permit = self.removals.wait(owner, 1).await;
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
        let first = throttle.start_for(Owner::default(), Work::New).await;
        let mut second = pin!(throttle.start_for(Owner::default(), Work::New));
        assert!(poll!(&mut second).is_pending());
        let mut removal = pin!(throttle.removal_within(Owner::default(), LONG));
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
        let _start = throttle.start_for(Owner::default(), Work::New).await;
        let removal = throttle.removal_within(Owner::default(), Duration::ZERO);
        assert!(tokio::time::timeout(LONG, removal).await.is_ok());
    }

    #[tokio::test]
    async fn so_many_removals_wait_and_no_more() {
        let throttle = Throttle::new(1);
        let _start = throttle.start_for(Owner::default(), Work::New).await;
        let removal = || Box::pin(throttle.removal_within(Owner::default(), LONG));
        let mut held: Vec<_> = (0..limits::REMOVALS_HELD_MAX).map(|_| removal()).collect();
        for one in &mut held {
            assert!(poll!(one).is_pending());
        }
        let mut one_more = removal();
        assert!(poll!(&mut one_more).is_pending(), "others came before it");
        assert!(poll!(&mut held[0]).is_ready(), "too many wait: the first goes");
        assert!(poll!(&mut held[1]).is_pending(), "as many as may wait are left");
    }

    #[test]
    fn large_annotations_use_up_the_room_of_their_namespace_but_stop_no_ordinary_pod() {
        let throttle = Throttle::new(1);
        let room = |namespace: &str, uid: usize, bytes: usize| {
            let metadata = serde_json::json!({"namespace": namespace, "uid": uid.to_string(),
                "annotations": {"a": "x".repeat(bytes)}});
            let pod = serde_json::json!({"metadata": metadata, "spec": {"containers": [{"name": "c"}]}});
            throttle.room_in_lists(&serde_json::from_value(pod).unwrap())
        };
        let held = Vec::from_iter((0..100).filter_map(|uid| room("a", uid, 250_000).ok()));
        assert_eq!(held.len(), 17);
        assert!(room("a", 100, 10_000).is_ok() && room("b", 101, 250_000).is_ok());
    }
}
