//! Accepts the node's signed orders, and keeps the unit running that carries them out.

use std::time::Duration;

use jiff::Timestamp;

use super::duty::{Run, SLOW_PASS_INTERVAL};
use crate::certificates::signed_order;
use crate::host::orders;
use crate::io::files;
use crate::io::watch::Listing;
use crate::model::holds;
use crate::model::settings::Settings;

/// A unit that is killed changes no file, so it is checked while it has a job.
const UNIT_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// An interrupted job is resumed without the API.
pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let (settings, mut order) = (&run.settings, run.order.subscribe());
    loop {
        let is_held = holds::is_held(&settings.layout, holds::ROLLOUTS);
        let text = order.borrow_and_update().clone();
        let (listing, has_job) = watch_and_handle(settings, text).await?;
        run.findings.request_report();
        let limit = if has_job {
            UNIT_CHECK_INTERVAL
        } else {
            SLOW_PASS_INTERVAL
        };
        tokio::select! {
            biased;
            changed = run.wait_for(listing.changes_within(limit)) => changed.map(drop)?,
            changed = order.changed() => changed?,
            () = run.until_hold_is(holds::ROLLOUTS, !is_held) => {}
        }
    }
}

/// The watch begins first, so that the end of a job is not missed.
async fn watch_and_handle(settings: &Settings, text: Option<String>) -> anyhow::Result<(Listing, bool)> {
    let (listing, own) = (Listing::of(&settings.layout.orders())?, settings.clone());
    let has_job = tokio::task::spawn_blocking(move || handle(&own, text.as_deref())).await??;
    Ok((listing, has_job))
}

/// Returns whether a job is running.
fn handle(settings: &Settings, text: Option<&str>) -> anyhow::Result<bool> {
    let ca = files::read(&settings.layout.pki_file("ca.crt"))?;
    let has_job = orders::update(&settings.layout, |state| {
        let before = state.history.refused.clone();
        // A job that has begun is completed.
        if holds::is_held(&settings.layout, holds::ROLLOUTS) {
            let new = text
                .map(signed_order::id)
                .filter(|id| !state.history.has_accepted(id));
            let path = holds::path(&settings.layout, holds::ROLLOUTS);
            let reason = format!("rollouts are held: delete {}, or skip this node", path.display());
            state.history.refused = new.map(|id| (id, reason));
        } else {
            state.consider(text, &settings.node.name, &ca, Timestamp::now().as_second());
        }
        if let Some((id, reason)) = state
            .history
            .refused
            .as_ref()
            .filter(|_| state.history.refused != before)
        {
            tracing::warn!(id, reason, "refused an order");
        }
        state.job.is_some()
    })?;
    if has_job {
        orders::start_unit(settings)?;
    }
    Ok(has_job)
}
