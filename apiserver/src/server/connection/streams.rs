//! Runs the HTTP/2 streams of one connection.
//!
//! Every request starts in a task of its own. A watch that has sent its initial events moves into the connection's task.
//! One change then costs a connection one wake-up and one write, however many of its watches receive it.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;

use crate::wire::idle;

type Stream = BoxFuture<'static, ()>;

/// The queue holds at most the connection's open streams.
#[derive(Clone)]
pub(super) struct Executor(mpsc::UnboundedSender<Stream>);

pub(super) struct IdleStreams(mpsc::UnboundedReceiver<Stream>);

pub(super) fn new() -> (Executor, IdleStreams) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (Executor(sender), IdleStreams(receiver))
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, stream: F) {
        let (stream, connection) = (stream.boxed(), self.0.clone());
        tokio::spawn(async move {
            if let Some(stream) = idle::run_until_idle(stream).await {
                // If the connection has ended, so has the stream.
                let _ = connection.send(stream);
            }
        });
    }
}

impl IdleStreams {
    /// Runs the connection, and before each of its turns the streams that have something to send.
    pub(super) async fn run_with<F: Future>(mut self, connection: F) -> F::Output {
        let mut streams = FuturesUnordered::new();
        let forward = std::future::poll_fn(|cx| {
            while let Poll::Ready(Some(stream)) = self.0.poll_recv(cx) {
                // A panic ends only its stream, as it would in a task.
                streams.push(AssertUnwindSafe(stream).catch_unwind());
            }
            while let Poll::Ready(Some(_)) = streams.poll_next_unpin(cx) {}
            Poll::<()>::Pending
        });
        // The streams must not use up the task's budget, which the connection needs for its socket. Their queues and
        // HTTP/2's send buffers bound their turn.
        let mut forward = pin!(tokio::task::unconstrained(forward));
        let mut connection = pin!(connection);
        std::future::poll_fn(|cx| {
            let _ = forward.as_mut().poll(cx);
            connection.as_mut().poll(cx)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;

    use super::*;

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
