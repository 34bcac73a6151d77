//! Lets only a few watches start in each turn of the scheduler.
//!
//! After a restart, a large cluster opens hundreds of thousands of watches at once. Starting one awaits nothing, so it
//! never holds its seat long enough to make others queue. All of them would be ready to run, and each step of a Lease
//! renewal would wait behind them. Here they wait outside the scheduler's queue.
//!
//! Users queue by their first group, so the control plane's watches do not wait for those of the nodes. The request's
//! timeout bounds the wait, and a connection's limit of streams bounds its share of the queue.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use keelson_machinery::Status;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Filters;
use crate::limits::WATCH_STARTS_PER_TURN;
use crate::request::context::Context;

static QUEUES: Queues = Queues::new();

/// By group. A queue exists while a watch is in it.
struct Queues(Mutex<BTreeMap<String, Weak<Semaphore>>>);

impl Queues {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn of(&self, group: &str) -> Arc<Semaphore> {
        let mut queues = self.0.lock();
        queues.get(group).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(WATCH_STARTS_PER_TURN));
            queues.retain(|_, queue| queue.strong_count() > 0);
            queues.insert(group.to_owned(), Arc::downgrade(&queue));
            queue
        })
    }

    /// The place is free again before the watch starts, so a slow authorizer holds up no other watch.
    async fn pass(&self, group: &str) {
        let queue = self.of(group);
        let _place = queue.acquire().await;
        tokio::task::yield_now().await;
    }
}

pub(super) async fn apply(_: &Filters, context: &mut Context) -> Result<(), Status> {
    if context.info.verb == "watch" {
        QUEUES
            .pass(context.user.groups.first().map_or("", String::as_str))
            .await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn backlog_of_one_group_does_not_delay_another() {
        let queues = Queues::new();
        let groups = std::iter::repeat_n("nodes", 3 * WATCH_STARTS_PER_TURN).chain(["controllers"]);
        let mut waiting = Vec::from_iter(groups.map(|group| (group, Box::pin(queues.pass(group)))));
        let mut turn = || {
            let passed = waiting.extract_if(.., |(_, watch)| watch.now_or_never().is_some());
            Vec::from_iter(passed.map(|(group, _)| group))
        };
        assert_eq!(turn(), [""; 0]);
        let mut expected = vec!["nodes"; WATCH_STARTS_PER_TURN];
        expected.push("controllers");
        assert_eq!(turn(), expected);
        assert_eq!(turn(), ["nodes"; WATCH_STARTS_PER_TURN]);
    }

    #[tokio::test]
    async fn empty_queues_are_removed() {
        let queues = Queues::new();
        for group in ["a", "b", "c"] {
            queues.pass(group).await;
        }
        assert_eq!(Vec::from_iter(queues.0.lock().keys()), ["c"]);
    }
}
