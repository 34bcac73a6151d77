//! Runs the HTTP/2 streams of one connection.
//!
//! Every request starts in a task of its own. A watch that has sent its initial events moves into the connection's task.
//! One change then costs a connection one wake-up and one write, however many of its watches receive it.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;

use super::wakeups::Wakeups;
use crate::wire::idle;

type Stream = BoxFuture<'static, ()>;

#[derive(Clone)]
pub(super) struct Executor {
    /// Holds at most the connection's open streams.
    idle: mpsc::UnboundedSender<Stream>,
    connection: u64,
}

pub(super) struct IdleStreams(mpsc::UnboundedReceiver<Stream>);

pub(super) fn new() -> (Executor, IdleStreams) {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let (idle, receiver) = mpsc::unbounded_channel();
    let connection = NEXT.fetch_add(1, Ordering::Relaxed);
    (Executor { idle, connection }, IdleStreams(receiver))
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        let (stream, executor) = (stream.boxed(), self.clone());
        tokio::spawn(async move {
            if let Some(stream) = idle::run_until_idle(stream, executor.connection).await {
                // If the connection has ended, so has the stream.
                let _ = executor.idle.send(stream);
            }
        });
    }
}

impl IdleStreams {
    /// Runs the connection, and before each of its turns the streams that have something to send.
    ///
    /// A stream that sends wakes itself and the connection. Both run later in the same turn, so the task is not woken.
    pub(super) async fn run_with<F: Future>(mut self, connection: F) -> F::Output {
        let polls = &AtomicUsize::new(0);
        let wakeups = &Arc::new(Wakeups::default());
        let waker = &Waker::from(Arc::clone(wakeups));
        let mut streams = FuturesUnordered::new();
        let forward = std::future::poll_fn(|cx| {
            while let Poll::Ready(Some(stream)) = self.0.poll_recv(cx) {
                // A panic ends only its stream, as it would in a task.
                let mut stream = AssertUnwindSafe(stream).catch_unwind();
                streams.push(std::future::poll_fn(move |cx| {
                    polls.fetch_add(1, Ordering::Relaxed);
                    stream.poll_unpin(cx)
                }));
            }
            // A stream that sends wakes itself, and `FuturesUnordered` yields after two of those. Each gets a turn anyway.
            // The last pass finds that none is ready.
            let mut turns_left = 2 * streams.len() + 1;
            loop {
                wakeups.clear();
                while let Poll::Ready(Some(_)) = streams.poll_next_unpin(&mut Context::from_waker(waker)) {}
                match polls.swap(0, Ordering::Relaxed) {
                    turns @ 1.. if turns < turns_left => turns_left -= turns,
                    _ => break,
                }
            }
            Poll::<()>::Pending
        });
        // The streams must not use up the task's budget, which the connection needs for its socket. Their queues and
        // HTTP/2's send buffers bound their turn.
        let mut forward = pin!(tokio::task::unconstrained(forward));
        let mut connection = pin!(connection);
        std::future::poll_fn(|cx| {
            let _ = forward.as_mut().poll(cx);
            let outcome = connection.as_mut().poll(&mut Context::from_waker(waker));
            wakeups.end_turn(cx.waker());
            outcome
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl std::task::Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Polls once, and returns the number of wake-ups since the previous call.
    fn turn(task: &Arc<Task>, running: std::pin::Pin<&mut impl Future>) -> usize {
        let waker = Waker::from(Arc::clone(task));
        assert!(running.poll(&mut Context::from_waker(&waker)).is_pending());
        task.0.swap(0, Ordering::Relaxed)
    }

    #[test]
    fn an_event_costs_its_connection_one_turn() {
        let (executor, streams) = new();
        let (change, mut changes) = mpsc::unbounded_channel::<()>();
        let (frame, mut frames) = mpsc::unbounded_channel::<()>();
        let watch = std::future::poll_fn(move |cx| {
            while changes.poll_recv(cx) == Poll::Ready(Some(())) {
                frame.send(()).unwrap();
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        });
        executor.idle.send(watch.boxed()).unwrap();
        let (task, written) = (Arc::new(Task::default()), AtomicUsize::new(0));
        let mut running = pin!(streams.run_with(async {
            while frames.recv().await.is_some() {
                written.fetch_add(1, Ordering::Relaxed);
            }
        }));
        assert_eq!(turn(&task, running.as_mut()), 0);
        for count in 1..=3 {
            change.send(()).unwrap();
            assert_eq!(task.0.swap(0, Ordering::Relaxed), 1);
            assert_eq!(turn(&task, running.as_mut()), 0);
            assert_eq!(written.load(Ordering::Relaxed), count);
        }
    }

    #[test]
    fn unfinished_work_gets_another_turn() {
        let endless = || {
            std::future::poll_fn(|cx| {
                cx.waker().wake_by_ref();
                Poll::<()>::Pending
            })
        };
        let task = Arc::new(Task::default());
        let (_executor, streams) = new();
        let mut busy_connection = pin!(streams.run_with(endless()));
        assert_eq!(turn(&task, busy_connection.as_mut()), 1);
        let (executor, streams) = new();
        executor.idle.send(endless().boxed()).unwrap();
        let mut busy_stream = pin!(streams.run_with(std::future::pending::<()>()));
        assert_eq!(turn(&task, busy_stream.as_mut()), 1);
    }

    #[tokio::test]
    async fn every_ready_stream_runs_before_the_connection() {
        let (executor, streams) = new();
        let sent = Arc::new(AtomicUsize::new(0));
        for _ in 0..10 {
            let sent = sent.clone();
            let endless = std::future::poll_fn(move |cx| {
                sent.fetch_add(1, Ordering::Relaxed);
                cx.waker().wake_by_ref();
                Poll::Pending
            });
            executor.idle.send(endless.boxed()).unwrap();
        }
        let turns = streams.run_with(async { sent.load(Ordering::Relaxed) }).await;
        assert!((10..=30).contains(&turns), "{turns}");
    }

    #[tokio::test]
    async fn only_idle_streams_move_to_the_connection_and_end_with_it() {
        let (executor, streams) = new();
        let (close, closed) = oneshot::channel::<()>();
        let connection = tokio::spawn(streams.run_with(closed));
        let start = |is_idle: bool, panics: bool| {
            let (report, tasks) = mpsc::unbounded_channel();
            executor.execute(async move {
                if is_idle {
                    idle::announce();
                }
                tokio::task::yield_now().await;
                assert!(!panics, "a stream panics");
                report.send(tokio::task::id()).unwrap();
                std::future::pending().await
            });
            tasks
        };
        assert_eq!(start(true, true).recv().await, None);
        let (mut request, mut watch) = (start(false, false), start(true, false));
        assert_ne!(request.recv().await.unwrap(), connection.id());
        assert_eq!(watch.recv().await.unwrap(), connection.id());
        drop(close);
        assert_eq!(watch.recv().await, None);
    }
}
