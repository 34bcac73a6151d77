//! Stops the CEL expressions of a request when its client has left.
//!
//! hyper reports a departure by dropping the request's future, which it cannot do while an expression runs inside that future's
//! poll. A write therefore runs in a task of its own. Reads evaluate few expressions, and stay in place.

use std::convert::Infallible;

use http::Method;
use keelson_cel::Work;
use tokio::task::JoinHandle;

/// Ends a request when it is dropped.
struct Spawned<T> {
    task: JoinHandle<T>,
    work: Work,
}

impl<T> Drop for Spawned<T> {
    fn drop(&mut self) {
        self.work.cancel();
        self.task.abort();
    }
}

/// Handles a request, whose extensions receive its allowance of [`Work`].
pub(super) async fn watch<B, T, F>(
    mut request: http::Request<B>,
    handle: impl FnOnce(http::Request<B>) -> F,
) -> Result<T, Infallible>
where
    F: Future<Output = Result<T, Infallible>> + Send + 'static,
    T: Send + 'static,
{
    let work = Work::for_request();
    request.extensions_mut().insert(work.clone());
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    // Boxed, or the stream's task would keep the handler's memory for as long as a watch runs.
    let handling = Box::pin(handle(request));
    if is_read {
        return handling.await;
    }
    let mut spawned = Spawned {
        task: tokio::spawn(handling),
        work,
    };
    match (&mut spawned.task)
        .await
        .map_err(tokio::task::JoinError::try_into_panic)
    {
        Ok(response) => response,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // Only the runtime's shutdown cancels the task, and that ends the caller too.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use keelson_cel::WorkError;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn departure_reaches_a_write_that_never_yields() {
        let ((started, has_started), (stopped, has_stopped)) = (oneshot::channel(), oneshot::channel());
        let request = http::Request::post("/").body(()).unwrap();
        let write = watch(request, async move |request| {
            let work = request.extensions().get::<Work>().unwrap();
            started.send(()).unwrap();
            while work.check().is_ok() {
                std::thread::yield_now();
            }
            stopped.send(work.check()).unwrap();
            Ok(())
        });
        tokio::select! {
            _ = write => unreachable!("the write runs until it is cancelled"),
            _ = has_started => {}
        }
        assert_eq!(has_stopped.await, Ok(Err(WorkError::Cancelled)));
    }
}
