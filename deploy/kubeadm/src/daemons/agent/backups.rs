//! Takes the scheduled backups, follows the backup target and uploads to it. A slow bucket delays no local backup.

use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use tokio::sync::Notify;

use super::holds::until;
use super::{Failures, RETRY_DELAY, keep_applied, repeat};
use crate::io::text::describe;
use crate::model::holds;
use crate::model::settings::Settings;
use crate::operations::backup::{self, remote, target};

const UPLOAD_RETRY_MIN: Duration = Duration::from_secs(5);
const UPLOAD_RETRY_MAX: Duration = Duration::from_secs(900);

pub(super) async fn run(client: &Client, settings: &Arc<Settings>, failures: &Failures) {
    let changed = &Notify::new();
    let follow = repeat("follow the backup target", RETRY_DELAY * 3, async || {
        keep_applied(client, target::CONFIG_MAP, async |found| {
            failures.note(
                "backup target",
                found.map_or(Ok(()), |found| target::install(settings, &found)),
            )?;
            changed.notify_one();
            Ok(())
        })
        .await
    });
    tokio::join!(
        follow,
        take(settings, failures, changed),
        upload(settings, changed)
    );
}

async fn take(settings: &Arc<Settings>, failures: &Failures, changed: &Notify) {
    let Some(interval) = backup::interval(settings) else {
        return;
    };
    repeat(
        "take a backup",
        (interval / 4).min(Duration::from_secs(60)),
        async || {
            until(settings, holds::BACKUPS, false).await;
            let own = settings.clone();
            let (taken, is_new) = tokio::task::spawn_blocking(move || {
                let before = backup::latest(&own);
                (
                    backup::take_if_due(&own, interval),
                    backup::latest(&own) != before,
                )
            })
            .await?;
            if is_new {
                changed.notify_one();
            }
            failures.note("scheduled backup", taken)
        },
    )
    .await;
}

async fn upload(settings: &Settings, changed: &Notify) {
    let mut delay = UPLOAD_RETRY_MIN;
    loop {
        until(settings, holds::BACKUPS, false).await;
        delay = match Box::pin(remote::upload_if_due(settings)).await {
            Ok(()) => {
                _ = tokio::time::timeout(UPLOAD_RETRY_MAX, changed.notified()).await;
                UPLOAD_RETRY_MIN
            }
            Err(error) => {
                tracing::warn!(error = describe(&error), "failed to upload a backup; retrying");
                _ = tokio::time::timeout(delay, changed.notified()).await;
                (delay * 2).min(UPLOAD_RETRY_MAX)
            }
        };
    }
}
