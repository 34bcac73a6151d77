//! Shares the blocking threads among namespaces. A call on a volume can take minutes, or hang with the volume's server.

use super::shares::{Owner, Shares};
use crate::settings::pools;
use std::sync::LazyLock;
use tokio::task::JoinError;

/// The threads belong to the process, and so does their pool.
static THREADS: LazyLock<Shares> = LazyLock::new(|| Shares::new(pools::THREADS));

tokio::task_local! {
    static OWNER: Owner;
}

/// Counts the blocking calls of `task` for a namespace. Tasks that it spawns do not inherit this.
pub(crate) fn for_namespace<F: Future>(namespace: &str, task: F) -> impl Future<Output = F::Output> + use<F> {
    OWNER.scope(Owner::namespace(namespace), task)
}

/// Runs `call` on a blocking thread, once the task's namespace may have one. The node's own work does not wait.
pub(crate) async fn run<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let share = match OWNER.try_with(Owner::clone) {
        Ok(owner) => Some(THREADS.wait(owner, 1).await),
        Err(_) => None,
    };
    // The call goes on if its caller is cancelled, so it keeps the share.
    let call = move || {
        let _share = share;
        call()
    };
    tokio::task::spawn_blocking(call).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    #[test]
    fn hung_calls_of_one_namespace_leave_threads_for_others() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(pools::THREADS.node).build().unwrap();
        runtime.block_on(async {
            let (server, mut begun) = (Arc::new(Semaphore::new(0)), 0);
            for _ in 0..pools::THREADS.node {
                let (own, handle) = (server.clone(), runtime.handle().clone());
                let holders = Arc::strong_count(&server);
                let hang = run(move || drop(handle.block_on(own.acquire())));
                assert!(for_namespace("hung", hang).now_or_never().is_none());
                // A call that still waited for its share was dropped with its caller.
                begun += usize::from(Arc::strong_count(&server) == holders);
            }
            let other = (begun < pools::THREADS.node).then(|| for_namespace("other", run(|| ())));
            let outcome = futures::future::OptionFuture::from(other).await;
            server.close();
            assert_eq!(begun, pools::THREADS.namespace);
            assert!(outcome.is_some_and(|outcome| outcome.is_ok()));
        });
    }
}
