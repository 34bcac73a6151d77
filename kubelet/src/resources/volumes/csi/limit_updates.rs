//! Repeats a driver's volume limit query at the period that its CSIDriver sets.

use futures::StreamExt;
use k8s_openapi::api::storage::v1::CSIDriver;
use kube::Api;
use kube::runtime::{WatchStreamExt, watcher};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The API server refuses shorter periods.
const PERIOD_MIN_S: i64 = 10;
/// Keeps the deadline representable.
const PERIOD_MAX_S: i64 = 365 * 24 * 3600;

/// Calls `update` every `nodeAllocatableUpdatePeriodSeconds` of the CSIDriver `name`, while it has that field.
pub(super) async fn follow<F: Future<Output = ()>>(client: kube::Client, name: &str, update: impl Fn() -> F) {
    let config = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let events = keelson_client::watch(Api::<CSIDriver>::all(client), config).default_backoff();
    let mut events = std::pin::pin!(events);
    let (mut period, mut last) = (None, Instant::now());
    loop {
        tokio::select! {
            event = events.next() => match event {
                Some(Ok(watcher::Event::Apply(driver) | watcher::Event::InitApply(driver))) => {
                    let seconds = driver.spec.node_allocatable_update_period_seconds;
                    period = seconds.map(|s| Duration::from_secs(s.clamp(PERIOD_MIN_S, PERIOD_MAX_S).unsigned_abs()));
                }
                Some(Ok(watcher::Event::Init | watcher::Event::Delete(_))) => period = None,
                Some(Ok(watcher::Event::InitDone)) => {}
                Some(Err(error)) => tracing::debug!(driver = name, %error, "cannot watch the CSIDriver; retrying"),
                None => return,
            },
            () = sleep_until(last + period.unwrap_or_default()), if period.is_some() => {
                update().await;
                last = Instant::now();
            }
        }
    }
}
