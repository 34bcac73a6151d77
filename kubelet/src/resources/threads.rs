//! Shares the blocking threads among namespaces. A call on a volume can take minutes, or hang with the volume's server.
//!
//! A call goes on when its caller is cancelled. One that changes a pod's volumes holds a [`Change`], for which
//! the pod's teardown waits.

use super::shares::{Owner, Shares};
use crate::settings::pools;
use std::collections::HashMap;
use std::sync::LazyLock;
use tokio::sync::watch;
use tokio::task::JoinError;

/// The threads belong to the process, and so does their pool.
static THREADS: LazyLock<Shares> = LazyLock::new(|| Shares::new(pools::THREADS));
/// The number of changes in progress, by pod uid. A pod without any has no entry.
static CHANGES: LazyLock<watch::Sender<HashMap<String, usize>>> =
    LazyLock::new(|| watch::Sender::new(HashMap::new()));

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

/// Like [`run`], for a call that mounts or alters a pod's volume. A call that only reads must not delay the teardown.
pub(crate) async fn change<T: Send + 'static>(
    pod_uid: &str,
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let change = Change::begin(pod_uid);
    run(move || {
        let _change = change;
        call()
    })
    .await
}

/// Returns once no change to the pod's volumes is in progress.
pub(crate) async fn wait_for_changes(pod_uid: &str) {
    let mut changes = CHANGES.subscribe();
    // The sender is never dropped.
    _ = changes.wait_for(|counts| !counts.contains_key(pod_uid)).await;
}

/// A change to a pod's volumes that is in progress until this is dropped.
pub(crate) struct Change(String);

impl Change {
    pub(crate) fn begin(pod_uid: &str) -> Self {
        CHANGES.send_modify(|counts| *counts.entry(pod_uid.into()).or_default() += 1);
        Self(pod_uid.into())
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        CHANGES.send_modify(|counts| {
            if let Some(count) = counts.remove(&self.0).filter(|count| *count > 1) {
                counts.insert(self.0.clone(), count - 1);
            }
        });
    }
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

    #[tokio::test]
    async fn cancelled_change_is_awaited_only_for_its_own_pod() {
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        assert!(
            change("changing", move || finished.recv())
                .now_or_never()
                .is_none()
        );
        change("changing", || ()).await.unwrap();
        assert!(wait_for_changes("changing").now_or_never().is_none());
        assert!(wait_for_changes("unchanged").now_or_never().is_some());
        finish.send(()).unwrap();
        wait_for_changes("changing").await;
    }
}
