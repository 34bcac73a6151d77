//! Suspends the agent's tasks while the operator holds them. One watch serves all tasks.

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch::Sender;

use super::findings::Findings;
use super::{Failures, RETRY_DELAY, repeat};
use crate::io::files;
use crate::io::watch::Listing;
use crate::model::holds;
use crate::model::settings::Settings;

/// The channel of the next change. Each waiting task has a receiver, which it drops when it looks at its hold.
static NEXT_CHANGE: LazyLock<Mutex<Sender<()>>> = LazyLock::new(|| Mutex::new(Sender::new(())));

/// The tasks whose rows in the report have the name of their hold.
const WITH_ROWS: [&str; 4] = [holds::IMAGES, holds::MANIFESTS, holds::OBJECTS, holds::REGISTRIES];

pub(super) async fn watch(settings: &Settings, failures: &Failures, findings: &Findings) {
    let dir = holds::directory(&settings.layout);
    repeat("watch the holds", RETRY_DELAY, async || {
        loop {
            // keelson-network must be able to look into it.
            let listing = files::create_dirs(&dir).and_then(|()| Listing::of(&dir));
            // Without a watch, the retries still wake the tasks.
            announce_change().await;
            // Held tasks have ended. They cannot take back their failures, and the others will report theirs again.
            let listing = failures.note("holds", listing)?;
            if !listing.files.is_empty() {
                failures.0.borrow_mut().clear();
            }
            for name in WITH_ROWS {
                if holds::is_held(&settings.layout, name) {
                    findings.replace(name, Vec::new());
                }
            }
            findings.request_report();
            listing.next_event().await?;
        }
    })
    .await;
}

fn next_change() -> MutexGuard<'static, Sender<()>> {
    NEXT_CHANGE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns once every waiting task has looked at its hold. A task that it finds held ends in the same poll.
async fn announce_change() {
    let change = std::mem::replace(&mut *next_change(), Sender::new(()));
    change.send_replace(());
    change.closed().await;
}

/// Waits until a hold is set, or until it is released.
pub(super) async fn until(settings: &Settings, name: &str, is_held: bool) {
    loop {
        let mut change = next_change().subscribe();
        if holds::is_held(&settings.layout, name) == is_held {
            return;
        }
        _ = change.changed().await;
    }
}

/// Runs a task once it is not held. A new hold ends it as a restart of the agent would, and the caller repeats it.
pub(super) async fn unless_held(
    settings: &Settings,
    name: &str,
    task: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    until(settings, name, false).await;
    tokio::select! {
        biased;
        () = until(settings, name, true) => Ok(()),
        outcome = Box::pin(task) => outcome,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::model::layout::Layout;

    #[tokio::test]
    async fn hold_ends_a_task_and_delays_its_next_run() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::testing::sample();
        settings.layout = Layout::new(Some(dir.path().into()), None);
        let path = holds::path(&settings.layout, holds::IMAGES);
        let mut running = Box::pin(unless_held(&settings, holds::IMAGES, std::future::pending()));
        assert!(running.as_mut().now_or_never().is_none());
        files::write_public(&path, "").unwrap();
        let mut announced = Box::pin(announce_change());
        assert!(announced.as_mut().now_or_never().is_none());
        running.await.unwrap();
        announced.await;
        let mut next = Box::pin(unless_held(&settings, holds::IMAGES, async { Ok(()) }));
        assert!(next.as_mut().now_or_never().is_none());
        files::remove_file(&path).unwrap();
        tokio::join!(announce_change(), next).1.unwrap();
    }
}
