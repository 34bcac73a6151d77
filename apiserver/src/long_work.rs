//! Keeps long computations from holding up the worker threads, which all requests share.
//!
//! - A loop over many objects is divided: it yields after each `WORK_SLICE` ([`Pace`]).
//! - One long step runs [`aside`]: another thread takes over the worker's tasks meanwhile.
//! - A request about a large object runs aside from then on ([`expect_bytes`]). Such requests take turns, one per core.
//!   Each tenant queues in a lane first, so that its backlog delays others by only one round.
//! - An exchange that has a timeout runs [`unqueued`], so that a tenant's backlog cannot make a healthy server seem late.
//!
//! Small work takes none of these paths.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZero;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use keelson_identity::user::split_service_account;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::incomplete;
use crate::limits::{LONG_LANES, LONG_SCAN_OBJECTS, LONG_TURNS, LONG_WORK_BYTES, WORK_SLICE};

/// Steps of a loop between two readings of the clock.
const STEPS_PER_CHECK: u8 = 4;

pub(crate) static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));
static TURNS: LazyLock<Turns> =
    LazyLock::new(|| Turns::new((*CORES).clamp(*LONG_TURNS.start(), *LONG_TURNS.end())));
static TURN_MICROS: AtomicU64 = AtomicU64::new(0);

tokio::task_local! {
    static IS_LONG: Cell<bool>;
}

struct Turns {
    all: Semaphore,
    /// Each admits as many requests to `all` as there are turns. Tenants whose hashes collide share one.
    lanes: Vec<Semaphore>,
    hasher: RandomState,
}

impl Turns {
    fn new(count: usize) -> Self {
        Self {
            all: Semaphore::new(count),
            lanes: (0..LONG_LANES).map(|_| Semaphore::new(count)).collect(),
            hasher: RandomState::new(),
        }
    }

    fn lane_of(&self, user: &str) -> &Semaphore {
        &self.lanes[self.hasher.hash_one(tenant_of(user)) as usize % LONG_LANES]
    }
}

/// The service accounts of a namespace are one tenant, because its owner can create any number of them.
pub(crate) fn tenant_of(user: &str) -> &str {
    split_service_account(user).map_or(user, |(namespace, _)| namespace)
}

/// Runs `work` on this thread, while another thread takes over the worker's tasks.
pub(crate) fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

pub(crate) fn aside_if<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    if is_long { aside(work) } else { work() }
}

/// Runs work on an object of this size, aside if it is large.
pub(crate) fn aside_for_bytes<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    aside_if(bytes >= LONG_WORK_BYTES, work)
}

/// Runs all of a background task aside. It takes no turn, because requests may wait for it.
pub(crate) async fn always_aside<F: Future>(task: F) -> F::Output {
    let mut task = pin!(task);
    std::future::poll_fn(|cx| aside(|| task.as_mut().poll(cx))).await
}

/// Visits items until `visit` breaks. A scan that turns out to be long continues aside.
pub(crate) fn scan<T>(items: impl Iterator<Item = T>, mut visit: impl FnMut(T) -> ControlFlow<()>) {
    let mut items = items.fuse();
    let start = items.by_ref().take(LONG_SCAN_OBJECTS).try_for_each(&mut visit);
    if start.is_continue()
        && let Some(next) = items.next()
    {
        let _ = aside(|| std::iter::once(next).chain(items).try_for_each(visit));
    }
}

/// Runs a request: on the worker until it calls [`expect_bytes`] with a large size, and from then on in turns.
pub(crate) async fn run<F: Future + Unpin>(user: &str, mut request: F) -> F::Output {
    let running = async move {
        let on_worker = std::future::poll_fn(|cx| match Pin::new(&mut request).poll(cx) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            Poll::Pending if IS_LONG.with(Cell::get) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        });
        if let Some(outcome) = on_worker.await {
            return outcome;
        }
        Box::pin(in_turns(&TURNS.all, TURNS.lane_of(user), request)).await
    };
    IS_LONG.scope(Cell::new(false), running).await
}

/// Announces that the request will decode or encode so many bytes. Has no effect outside [`run`].
pub(crate) async fn expect_bytes(bytes: usize) {
    if bytes >= LONG_WORK_BYTES && matches!(IS_LONG.try_with(|is_long| is_long.replace(true)), Ok(false)) {
        tokio::task::yield_now().await;
    }
}

/// Runs an exchange with another server in a task of its own, which goes on while the request waits for a turn.
/// Dropping the future ends the task.
pub(crate) async fn unqueued<T: Send + 'static>(exchange: impl Future<Output = T> + Send + 'static) -> T {
    let mut task = JoinSet::new();
    task.spawn(incomplete::observed(exchange));
    match task.join_next().await {
        Some(Ok((outcome, is_marked))) => {
            if is_marked {
                incomplete::mark();
            }
            outcome
        }
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        _ => std::future::pending().await,
    }
}

/// As [`unqueued`], but spares a request that takes no turns the cost of a task.
pub(crate) async fn unqueued_if_long<T: Send + 'static>(
    exchange: impl Future<Output = T> + Send + 'static,
) -> T {
    match IS_LONG.try_with(Cell::get) {
        Ok(true) => Box::pin(unqueued(exchange)).await,
        _ => exchange.await,
    }
}

/// The time that requests have computed in turns. The runtime does not count it as its workers'.
pub(crate) fn busy_duration() -> Duration {
    Duration::from_micros(TURN_MICROS.load(Ordering::Relaxed))
}

/// A turn lasts for one poll, so a request that awaits the store or a webhook holds none.
async fn in_turns<F: Future + Unpin>(turns: &Semaphore, lane: &Semaphore, mut request: F) -> F::Output {
    loop {
        let place = lane.acquire().await;
        let turn = turns.acquire().await;
        let poll_once = std::future::poll_fn(|cx| {
            let start = Instant::now();
            let polled = aside(|| Pin::new(&mut request).poll(cx));
            TURN_MICROS.fetch_add(start.elapsed().as_micros() as u64, Ordering::Relaxed);
            Poll::Ready(polled)
        });
        if let Poll::Ready(outcome) = poll_once.await {
            return outcome;
        }
        drop((turn, place));
        // The request has registered the task's waker.
        futures::pending!();
    }
}

/// Divides a loop into slices. The clock starts at its first reading, so a short loop never reads it.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    since: Option<Instant>,
    steps: u8,
}

impl Pace {
    /// Counts a step, and returns whether the slice is used up.
    pub(crate) fn is_due(&mut self) -> bool {
        self.steps = (self.steps + 1) % STEPS_PER_CHECK;
        self.steps == 0 && self.end_slice()
    }

    /// Counts a step, and yields if the slice is used up.
    pub(crate) async fn step(&mut self) {
        if self.is_due() {
            tokio::task::yield_now().await;
        }
    }

    /// As [`Self::step`], for steps that may each use up a slice. It is ready when it is polled again.
    pub(crate) fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.end_slice() {
            pause(cx)
        } else {
            Poll::Ready(())
        }
    }

    fn end_slice(&mut self) -> bool {
        let now = Instant::now();
        let is_over = now.duration_since(*self.since.get_or_insert(now)) >= WORK_SLICE;
        if is_over {
            self.since = None;
        }
        is_over
    }
}

/// Has the task polled again after the worker has checked its sockets and its other tasks.
pub(crate) fn pause<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _ = pin!(tokio::task::yield_now()).poll(cx);
    Poll::Pending
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;

    /// Blocks its thread until another task has run, which the only worker cannot do while it runs the caller.
    fn wait_for_another_task() {
        let (sender, receiver) = std::sync::mpsc::channel();
        tokio::spawn(async move { sender.send(()) });
        receiver
            .recv_timeout(Duration::from_secs(60))
            .expect("the worker is held up");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn large_request_leaves_the_worker_to_others() {
        let request = Box::pin(async {
            expect_bytes(LONG_WORK_BYTES).await;
            wait_for_another_task();
            tokio::task::yield_now().await;
            wait_for_another_task();
        });
        tokio::spawn(run("alice", request)).await.unwrap();
    }

    #[tokio::test]
    async fn small_request_does_not_yield() {
        let request = Box::pin(expect_bytes(LONG_WORK_BYTES - 1));
        assert!(run("alice", request).now_or_never().is_some());
    }

    #[tokio::test]
    async fn request_needs_a_turn_to_compute_but_not_to_wait() {
        let (turns, lane) = (Semaphore::new(1), Semaphore::new(1));
        let (sender, receiver) = oneshot::channel();
        let mut request = pin!(in_turns(&turns, &lane, receiver));
        assert!(request.as_mut().now_or_never().is_none());
        let other = turns.try_acquire().unwrap();
        sender.send(7).unwrap();
        assert!(request.as_mut().now_or_never().is_none());
        drop(other);
        assert_eq!(request.await, Ok(7));
        assert_eq!((turns.available_permits(), lane.available_permits()), (1, 1));
    }

    #[tokio::test]
    async fn backlog_of_one_tenant_delays_another_by_one_round() {
        let turns = Turns::new(1);
        let running = turns.all.try_acquire().unwrap();
        let mut requests = [0, 0, 0, 1]
            .map(|lane: usize| Box::pin(in_turns(&turns.all, &turns.lanes[lane], std::future::ready(()))));
        for request in &mut requests {
            assert!(request.as_mut().now_or_never().is_none());
        }
        drop(running);
        let finished = requests
            .each_mut()
            .map(|request| request.as_mut().now_or_never().is_some());
        assert_eq!(finished, [true, false, false, true]);
    }

    #[tokio::test]
    async fn exchange_of_a_long_request_goes_on_unpolled_until_it_is_dropped() {
        let (started, has_started) = oneshot::channel();
        let (alive, has_ended) = oneshot::channel::<()>();
        let exchange = async move {
            let _alive = alive;
            tokio::task::yield_now().await;
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        };
        let mut request = Box::pin(IS_LONG.scope(Cell::new(true), unqueued_if_long(exchange)));
        assert!(request.as_mut().now_or_never().is_none());
        let has_started = tokio::time::timeout(Duration::from_secs(60), has_started);
        has_started.await.expect("the exchange is held up").unwrap();
        drop(request);
        assert!(has_ended.await.is_err());
    }

    #[tokio::test]
    async fn exchange_that_reads_a_loading_cache_marks_its_request() {
        let request = Box::pin(async {
            unqueued(async { incomplete::mark() }).await;
            Ok(())
        });
        assert_eq!(incomplete::guard(request).await, Err(incomplete::refusal()));
    }

    #[test]
    fn service_accounts_of_a_namespace_share_a_lane() {
        let turns = Turns::new(1);
        let lane = |number: u8| turns.lane_of(&format!("system:serviceaccount:dev:a{number}"));
        assert!((1..10).all(|number| std::ptr::eq(lane(0), lane(number))));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn long_scan_continues_aside_and_misses_nothing() {
        let scanning = tokio::spawn(async {
            let mut seen = Vec::new();
            scan(0_usize.., |item| {
                seen.push(item);
                if item <= LONG_SCAN_OBJECTS {
                    return ControlFlow::Continue(());
                }
                wait_for_another_task();
                ControlFlow::Break(())
            });
            seen
        });
        assert!(scanning.await.unwrap().into_iter().eq(0..LONG_SCAN_OBJECTS + 2));
    }

    #[tokio::test]
    async fn loop_yields_once_for_each_used_slice() {
        let used = || Pace {
            since: Instant::now().checked_sub(WORK_SLICE),
            steps: STEPS_PER_CHECK - 1,
        };
        let mut pace = used();
        assert!(pace.step().now_or_never().is_none());
        assert!((0..STEPS_PER_CHECK).all(|_| !pace.is_due()));
        let (mut pace, mut cx) = (used(), Context::from_waker(std::task::Waker::noop()));
        assert!(pace.poll_step(&mut cx).is_pending());
        assert!(pace.poll_step(&mut cx).is_ready());
    }
}
