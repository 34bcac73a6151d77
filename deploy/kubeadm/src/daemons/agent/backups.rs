//! Takes the scheduled backups, follows the backup target and uploads to it. A slow bucket delays no local backup.

use std::time::Duration;

use tokio::time::timeout;

use super::duty::Run;
use crate::io::text::describe;
use crate::model::settings::Settings;
use crate::operations::backup::{self, remote, target};

/// An interrupted upgrade may stay unfinished for days, and must not stop the backups.
const UPGRADE_WAIT_MAX: Duration = Duration::from_secs(1800);
const UPLOAD_RETRY_MIN: Duration = Duration::from_secs(5);
const UPLOAD_RETRY_MAX: Duration = Duration::from_secs(900);

pub(super) async fn follow_target(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(target::CONFIG_MAP, async |found, _| {
        found.map_or(Ok(()), |found| target::install(&run.settings, &found))?;
        run.upload_due.notify_one();
        Ok(())
    })
    .await
}

/// How often the age of the newest backup is checked. `None` if there is no schedule.
pub(super) fn check_interval(settings: &Settings) -> Option<Duration> {
    backup::interval(settings).map(|interval| (interval / 4).min(Duration::from_secs(60)))
}

pub(super) async fn take(run: &Run) -> anyhow::Result<()> {
    // Settings on trial must not prune backups.
    _ = timeout(UPGRADE_WAIT_MAX, run.until_upgrade_ends()).await;
    while let Some((interval, pause)) = backup::interval(&run.settings).zip(check_interval(&run.settings)) {
        let own = run.settings.clone();
        let (taken, is_new) = tokio::task::spawn_blocking(move || {
            let before = backup::latest(&own);
            (
                backup::take_if_due(&own, interval),
                backup::latest(&own) != before,
            )
        })
        .await?;
        if is_new {
            run.upload_due.notify_one();
        }
        taken?;
        run.pause(pause).await;
    }
    Ok(())
}

/// A failed upload has its own row in the status, and its retries back off because each one encrypts the backup.
pub(super) async fn upload(run: &Run) -> anyhow::Result<()> {
    let mut delay = UPLOAD_RETRY_MIN;
    loop {
        delay = match Box::pin(remote::upload_if_due(&run.settings)).await {
            Ok(()) => {
                run.wait(run.upload_due.notified()).await;
                UPLOAD_RETRY_MIN
            }
            Err(error) => {
                tracing::warn!(error = describe(&error), "failed to upload a backup; retrying");
                _ = run.wait_for(timeout(delay, run.upload_due.notified())).await;
                (delay * 2).min(UPLOAD_RETRY_MAX)
            }
        };
    }
}
