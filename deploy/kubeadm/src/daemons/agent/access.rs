//! Keeps the files of running units usable when someone replaces them or changes their owners or modes.

use std::collections::BTreeSet;

use super::{Failures, RETRY_DELAY, repeat};
use crate::host::access;
use crate::io::watch::Listing;
use crate::model::settings::Settings;
use crate::render::units::access::{Need, Use};

pub(super) async fn run(settings: &Settings, failures: &Failures) {
    repeat("grant access to files", RETRY_DELAY, async || {
        keep(settings, failures).await
    })
    .await;
}

/// Grants what is missing, and returns after the next change.
async fn keep(settings: &Settings, failures: &Failures) -> anyhow::Result<()> {
    let units = access::installed_units(settings)?;
    let needs: Vec<Need> = units
        .iter()
        .flat_map(access::refreshed_needs)
        .filter(|need| need.usage != Use::Run)
        .collect();
    if needs.is_empty() {
        return std::future::pending().await;
    }
    let unit_dir = settings.layout.units();
    let paths = needs
        .iter()
        .flat_map(|need| need.path.ancestors())
        .chain([unit_dir.as_path()]);
    let watch = Listing::of_permissions(BTreeSet::from_iter(paths))?;
    failures.note("file access", access::refresh(&units).map_err(Into::into))?;
    Ok(watch.next_event().await?)
}
