//! Lets a response body tell the task that sends it that from now on it only forwards events.

use std::cell::Cell;
use std::pin::Pin;
use std::task::Poll;

tokio::task_local! {
    static IS_IDLE: Cell<bool>;
    static CONNECTION: u64;
}

/// The number of the current stream's connection; 0 outside [`run_until_idle`].
pub(crate) fn connection() -> u64 {
    CONNECTION.try_with(|number| *number).unwrap_or(0)
}

/// Has no effect outside [`run_until_idle`].
pub(crate) fn announce() {
    let _ = IS_IDLE.try_with(|is_idle| is_idle.set(true));
}

/// Runs a stream until it ends, or returns it when it waits after [`announce`].
pub(crate) async fn run_until_idle<F: Future + Unpin>(mut stream: F, connection: u64) -> Option<F> {
    let running = std::future::poll_fn(|cx| match Pin::new(&mut stream).poll(cx) {
        Poll::Ready(_) => Poll::Ready(false),
        Poll::Pending if IS_IDLE.with(Cell::get) => Poll::Ready(true),
        Poll::Pending => Poll::Pending,
    });
    let running = CONNECTION.scope(connection, running);
    IS_IDLE.scope(Cell::new(false), running).await.then_some(stream)
}
