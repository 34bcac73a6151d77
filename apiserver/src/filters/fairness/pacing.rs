//! Limits how many watches of a FlowSchema ask for a seat at a time, and how many start in one round of the scheduler.
//!
//! After a restart, a large cluster opens over a hundred thousand watches at once. Without this, they would fill the
//! scheduler's queue, where each step of a Lease renewal waits behind them, and overflow their level's queues. A refused
//! watch costs as much as an accepted one, and returns a second later.
//!
//! Each tenant queues alone first, so its backlog delays others by only one round. The caller bounds the wait,
//! and a connection's limit of streams bounds its share of the queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::{WATCH_STARTS_PER_ROUND, WATCH_STARTS_PER_SCHEMA, WATCH_STARTS_PER_TENANT};
use crate::long_work::tenant_of;

pub(super) static QUEUES: Queues = Queues::new();

/// A schema's name, and one of its queues.
type Key = (String, Stage);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Tenant(String),
    Schema,
    Round,
}

/// A queue exists while a watch is in it.
pub(super) struct Queues(Mutex<BTreeMap<Key, Queue>>);

struct Queue {
    places: Arc<Semaphore>,
    watches: usize,
}

pub(super) struct Place<'a> {
    queues: &'a Queues,
    key: Key,
    permit: Option<OwnedSemaphorePermit>,
}

impl Queues {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// A watch that had to wait returns after the worker's other tasks have run. The caller keeps the places until it
    /// has a seat.
    pub(super) async fn enter(&self, schema: &str, user: &str) -> [Place<'_>; 2] {
        let take = |stage, count| self.take((schema.to_owned(), stage), count);
        let own = take(Stage::Tenant(tenant_of(user).to_owned()), WATCH_STARTS_PER_TENANT).await;
        let shared = take(Stage::Schema, WATCH_STARTS_PER_SCHEMA).await;
        let _round = take(Stage::Round, WATCH_STARTS_PER_ROUND).await;
        tokio::task::yield_now().await;
        [own, shared]
    }

    async fn take(&self, key: Key, count: usize) -> Place<'_> {
        let places = {
            let mut queues = self.0.lock();
            let queue = queues.entry(key.clone()).or_insert_with(|| Queue {
                places: Arc::new(Semaphore::new(count)),
                watches: 0,
            });
            queue.watches += 1;
            queue.places.clone()
        };
        // Made before the wait, so that a canceled request leaves the queue too.
        let mut place = Place {
            queues: self,
            key,
            permit: None,
        };
        place.permit = places.acquire_owned().await.ok();
        place
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        drop(self.permit.take());
        let mut queues = self.queues.0.lock();
        match queues.get_mut(&self.key) {
            Some(queue) if queue.watches > 1 => queue.watches -= 1,
            _ => drop(queues.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::LocalBoxFuture;

    use super::*;

    type Waiting<'a> = Vec<(&'a str, LocalBoxFuture<'a, [Place<'a>; 2]>)>;

    fn watches<'a>(queues: &'a Queues, schema: &'a str, users: impl Iterator<Item = &'a str>) -> Waiting<'a> {
        // All watches are polled in one turn of the test's task, whose budget would stop them.
        let enter = |user| tokio::task::unconstrained(queues.enter(schema, user)).boxed_local();
        Vec::from_iter(users.map(|user| (user, enter(user))))
    }

    /// The users of all watches that can enter, with their places.
    fn admit<'a>(waiting: &mut Waiting<'a>) -> (Vec<&'a str>, Vec<[Place<'a>; 2]>) {
        admit_within(waiting, WATCH_STARTS_PER_SCHEMA)
    }

    fn admit_within<'a>(waiting: &mut Waiting<'a>, rounds: usize) -> (Vec<&'a str>, Vec<[Place<'a>; 2]>) {
        let mut entered = Vec::new();
        for _ in 0..rounds {
            waiting.retain_mut(|(user, watch)| {
                watch
                    .now_or_never()
                    .map(|places| entered.push((*user, places)))
                    .is_none()
            });
        }
        entered.into_iter().unzip()
    }

    #[tokio::test]
    async fn watches_wait_until_earlier_ones_of_their_schema_have_seats() {
        let nodes = Vec::from_iter((0..=WATCH_STARTS_PER_SCHEMA).map(|number| format!("node-{number}")));
        let queues = Queues::new();
        let mut waiting = watches(&queues, "nodes", nodes.iter().map(String::as_str));
        let (first, places) = admit(&mut waiting);
        assert_eq!(first, nodes[..WATCH_STARTS_PER_SCHEMA]);
        let mut other = watches(&queues, "controllers", ["scheduler"].into_iter());
        assert_eq!(admit(&mut other).0, ["scheduler"]);
        drop(places);
        assert_eq!(admit(&mut waiting).0, nodes[WATCH_STARTS_PER_SCHEMA..]);
    }

    #[tokio::test]
    async fn few_watches_start_in_a_round_but_more_wait_for_seats() {
        let nodes = Vec::from_iter((0..100).map(|number| format!("node-{number}")));
        let queues = Queues::new();
        let mut waiting = watches(&queues, "nodes", nodes.iter().map(String::as_str));
        let (first, _without_seats) = admit_within(&mut waiting, 2);
        assert_eq!(first, nodes[..WATCH_STARTS_PER_ROUND]);
        assert_eq!(admit(&mut waiting).0, nodes[WATCH_STARTS_PER_ROUND..]);
    }

    #[tokio::test]
    async fn backlog_of_one_tenant_does_not_delay_another() {
        let queues = Queues::new();
        let users = std::iter::repeat_n("ann", 100).chain(["bob"]);
        let mut expected = vec!["ann"; WATCH_STARTS_PER_TENANT];
        expected.push("bob");
        assert_eq!(admit(&mut watches(&queues, "users", users)).0, expected);
        assert!(queues.0.lock().is_empty(), "canceled watches left their queues");
    }
}
