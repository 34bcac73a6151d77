//! Runs a controller's workers on its queue.

use std::collections::HashMap;
use std::future::Future;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use keelson_base::Shutdown;
use keelson_client::Key;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::action::Verb;
use crate::brake::Brake;
use crate::budget::Pool;
use crate::clock::Now;
use crate::executor::{Executor, Failure};
use crate::metrics::Metrics;
use crate::plan::Plan;
pub use crate::planner::Controller;
use crate::planner::Planner;
use crate::queue::{Cause, Queue};
use crate::unseen::Written;
use crate::{limits, slow_pass};

/// Runs a controller until shutdown, working on `workers` keys at once.
pub async fn run(
    controller: Arc<dyn Controller>,
    queue: Queue<Key>,
    executor: Executor,
    workers: usize,
    metrics: Metrics,
    shutdown: Shutdown,
) {
    run_planner(Arc::new(controller), queue, executor, workers, metrics, shutdown).await;
}

/// Like [`run`], for a [`Planner`].
pub async fn run_planner(
    planner: Arc<dyn Planner>,
    queue: Queue<Key>,
    executor: Executor,
    workers: usize,
    metrics: Metrics,
    shutdown: Shutdown,
) {
    // Guards what is kept of keys; one entry per key that fails, waits or has just created something.
    let memories: Arc<Mutex<HashMap<Key, Memory>>> = Arc::default();
    let name = planner.name();
    let (timers, pool) = (queue.clone(), Pool::default());
    let work = move |key: Key| {
        let (timers, pool) = (timers.clone(), pool.clone());
        let (planner, executor, memories) = (planner.clone(), executor.clone(), memories.clone());
        async move {
            let mut memory = memories.lock().remove(&key).unwrap_or_default();
            let outcome = work_on(planner.as_ref(), &executor, &timers, &pool, &key, &mut memory).await;
            if !memory.failures.is_empty() || !memory.unseen.is_empty() || memory.brake.is_some() {
                memories.lock().insert(key, memory);
            }
            outcome
        }
    };
    drive(name, queue, workers, metrics, shutdown, work).await;
}

/// What is kept of a key between two plans.
#[derive(Default)]
struct Memory {
    failures: Vec<Failure>,
    /// Its own writes that the caches may not show; at most one round's, since the next waits for them.
    unseen: Vec<Written>,
    brake: Option<Brake>,
}

/// Plans a key once the caches show what it wrote before, and carries the plans out.
async fn work_on(
    planner: &dyn Planner,
    executor: &Executor,
    queue: &Queue<Key>,
    pool: &Pool,
    key: &Key,
    memory: &mut Memory,
) -> Result<Option<Duration>, WorkError> {
    let name = planner.name();
    executor.ask(&mut memory.unseen).await?;
    executor.wait(&mut memory.unseen).await;
    if !memory.unseen.is_empty() {
        tracing::debug!(controller = name, %key, "waiting for the cache to reflect earlier writes");
        return Ok(Some(limits::UNSEEN_CHECK_PERIOD));
    }
    let now = Now::read();
    let (mut plans, held) = pool.plan(&memory.failures, || planner.plans(key, now, &memory.failures));
    memory
        .brake
        .take_if(|brake| brake.time_left(now.monotonic).is_none());
    let creates = |plan: &Plan| plan.actions.iter().any(|action| action.verb == Verb::Create);
    if plans.iter().any(creates)
        && let Some(goal) = planner.goal(key)
    {
        let brake = Brake::towards(&goal, memory.brake.take(), now.monotonic);
        brake.apply(&goal, &mut plans, now.monotonic);
        memory.brake = Some(brake);
    }
    for plan in &plans {
        if let Some(waiting) = &plan.report.waiting {
            tracing::debug!(controller = name, %key, "waiting: {waiting}");
        }
        // Set at once: a deadline must fire even while failing writes are backed off.
        if let Some(pause) = plan.retry_after {
            queue.revisit_after(key.clone(), pause);
        }
    }
    memory.failures = executor.carry_out(plans, &mut memory.unseen).await;
    drop(held);
    if let Some(brake) = &mut memory.brake {
        let now = Now::monotonic();
        for write in memory.unseen.iter().filter(|write| write.is_creation) {
            brake.record(&write.target.kind, write.uid(), now);
        }
        match brake.time_left(now) {
            // That visit drops the record.
            Some(left) => queue.revisit_after(key.clone(), left),
            None => memory.brake = None,
        }
    }
    executor.wait(&mut memory.unseen).await;
    // A conflict is logged at a lower level, so it must not hide another failure.
    match memory.failures.iter().min_by_key(|failure| failure.code == 409) {
        None if memory.unseen.is_empty() => Ok(None),
        // What comes to show without an event of its own wakes nobody.
        None => Ok(Some(limits::UNSEEN_CHECK_PERIOD)),
        Some(failure) => Err(WorkError {
            error: format!("{:?} {}: {}", failure.verb, failure.kind, failure.message),
            expected: failure.code == 409,
        }),
    }
}

/// Why work on a key has to be repeated.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct WorkError {
    /// For the log.
    pub error: String,
    /// Part of normal life (a conflict); logged at a lower level.
    pub expected: bool,
}

impl From<kube::Error> for WorkError {
    fn from(error: kube::Error) -> Self {
        let expected = matches!(&error, kube::Error::Api(status) if status.code == 409);
        Self {
            error: keelson_base::error::chain(&error),
            expected,
        }
    }
}

impl From<Failure> for WorkError {
    fn from(failure: Failure) -> Self {
        Self {
            expected: matches!(failure.code, 404 | 409),
            error: failure.message,
        }
    }
}

/// Works on a queue's keys until shutdown: `work` may ask for the key again after a pause, or fail and be retried.
/// Each run replaces the pause that the previous one asked for.
pub async fn drive<K, F, Fut>(
    name: &'static str,
    queue: Queue<K>,
    workers: usize,
    metrics: Metrics,
    shutdown: Shutdown,
    work: F,
) where
    K: Clone + Eq + Hash + Send + Sync + std::fmt::Debug + 'static,
    F: Fn(K) -> Fut,
    Fut: Future<Output = Result<Option<Duration>, WorkError>> + Send + 'static,
{
    let mut running: JoinSet<()> = JoinSet::new();
    loop {
        while running.len() >= workers.max(1) {
            running.join_next().await;
        }
        while running.try_join_next().is_some() {}
        let (key, cause) = tokio::select! {
            next = queue.next_with_cause() => next,
            () = shutdown.wait() => break,
        };
        let queue = queue.clone();
        let begun = metrics.begins(name, queue.depth(), cause.waited());
        let pass = (cause == Cause::SlowPass).then(|| {
            let (queue, key) = (queue.clone(), key.clone());
            slow_pass::Pass {
                controller: name,
                is_triggered: Box::new(move || queue.is_triggered(&key)),
            }
        });
        let task = slow_pass::PASS.scope(pass, work(key.clone()));
        running.spawn(async move {
            // A panic is one key's: it must not keep the key in work for ever.
            let outcome = AssertUnwindSafe(task).catch_unwind().await.unwrap_or_else(|_| {
                Err(WorkError {
                    error: "panicked; see above".to_owned(),
                    expected: false,
                })
            });
            begun.ended(queue.depth(), outcome.is_err());
            match outcome {
                Ok(again) => {
                    queue.forget(&key);
                    if let Some(pause) = again {
                        queue.revisit_after(key.clone(), pause);
                    }
                }
                Err(failure) => {
                    if failure.expected {
                        tracing::debug!(controller = name, ?key, "retrying: {failure}");
                    } else {
                        tracing::warn!(controller = name, ?key, "sync failed: {failure}");
                    }
                    queue.retry(key.clone());
                }
            }
            queue.done(&key);
        });
    }
    // Writes under way are completed; what they lead to is for the next leader.
    while running.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn work_that_panics_is_repeated() {
        let (queue, shutdown) = (Queue::default(), Shutdown::default());
        queue.add("key");
        let tries = Arc::new(AtomicUsize::new(0));
        let (counted, end) = (tries.clone(), shutdown.clone());
        let metrics = Metrics::new(&keelson_base::metrics::Registry::default());
        drive("test", queue, 1, metrics, shutdown, move |_: &str| {
            let (counted, end) = (counted.clone(), end.clone());
            async move {
                assert!(counted.fetch_add(1, Ordering::SeqCst) > 0, "the first try panics");
                end.set();
                Ok(None)
            }
        })
        .await;
        assert_eq!(tries.load(Ordering::SeqCst), 2);
    }

    /// The second run of the key asks for no third one, as when its object was deleted.
    #[tokio::test]
    async fn later_work_replaces_the_delay_of_earlier_work() {
        const DELAY: Duration = Duration::from_millis(20);
        let (queue, shutdown) = (Queue::default(), Shutdown::default());
        queue.add("key");
        let runs = AtomicUsize::new(0);
        let metrics = Metrics::new(&keelson_base::metrics::Registry::default());
        drive("test", queue.clone(), 1, metrics, shutdown.clone(), |key| {
            let mut again = None;
            if key == "end" {
                shutdown.set();
            } else if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                queue.add(key);
                again = Some(DELAY);
            } else {
                queue.add_after("end", 2 * DELAY);
            }
            std::future::ready(Ok(again))
        })
        .await;
        assert_eq!(runs.load(Ordering::SeqCst), 2);
    }
}
