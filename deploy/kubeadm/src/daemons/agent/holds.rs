//! Suspends the agent's tasks while the operator holds them. One watch serves all tasks.

use std::time::Duration;

use tokio::sync::Notify;

use super::findings::Findings;
use super::{Failures, RETRY_DELAY, repeat};
use crate::io::files;
use crate::io::watch::Listing;
use crate::model::holds;
use crate::model::settings::Settings;

static CHANGED: Notify = Notify::const_new();

/// The tasks whose rows in the report have the name of their hold.
const WITH_ROWS: [&str; 4] = [holds::IMAGES, holds::MANIFESTS, holds::OBJECTS, holds::REGISTRIES];

pub(super) async fn watch(settings: &Settings, failures: &Failures, findings: &Findings) {
    let dir = holds::directory(&settings.layout);
    repeat("watch the holds", RETRY_DELAY, async || {
        loop {
            // keelson-network must be able to look into it.
            let listing = files::create_dirs(&dir).and_then(|()| Listing::of(&dir));
            // Without a watch, the retries still wake the tasks.
            CHANGED.notify_waiters();
            // Held tasks end first. They cannot take back their failures, and the others will report theirs again.
            tokio::time::sleep(Duration::from_millis(100)).await;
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

/// Waits until a hold is set, or until it is released.
pub(super) async fn until(settings: &Settings, name: &str, is_held: bool) {
    loop {
        let changed = CHANGED.notified();
        if holds::is_held(&settings.layout, name) == is_held {
            return;
        }
        changed.await;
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
        CHANGED.notify_waiters();
        running.await.unwrap();
        let mut next = Box::pin(unless_held(&settings, holds::IMAGES, async { Ok(()) }));
        assert!(next.as_mut().now_or_never().is_none());
        files::remove_file(&path).unwrap();
        CHANGED.notify_waiters();
        next.await.unwrap();
    }
}
