//! Keeps the files of running units usable when someone replaces them or changes their owners or modes.

use std::collections::BTreeSet;

use kube::Client;

use super::holds::unless_held;
use super::{Failures, RETRY_DELAY, repeat};
use crate::host::access;
use crate::io::files;
use crate::io::watch::Listing;
use crate::model::holds;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::{api, repairs};
use crate::render::units::access::{Need, Use};

pub(super) async fn run(client: &Client, settings: &Settings, failures: &Failures) {
    tokio::join!(
        repeat("grant access to files", RETRY_DELAY, async || {
            unless_held(settings, holds::FILE_ACCESS, keep(client, settings, failures)).await
        }),
        repeat("report grants to starting units", RETRY_DELAY * 5, async || {
            report_starts(client, settings).await
        }),
    );
}

/// Turns the notes of starting units into events, and returns after the next change.
async fn report_starts(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    if settings.manager != ServiceManager::Systemd {
        return std::future::pending().await;
    }
    let listing = Listing::of(access::NOTES_DIR.as_ref())?;
    for path in &listing.files {
        // The unit may be the API server.
        api::probe(client).await?;
        let message = files::read(path);
        files::remove_file(path)?;
        repairs::record_on_node(client, settings, "FileAccessRestored", &message?).await;
    }
    Ok(listing.next_event().await?)
}

/// Grants what is missing, and returns after the next change.
async fn keep(client: &Client, settings: &Settings, failures: &Failures) -> anyhow::Result<()> {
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
    let changed = failures.note("file access", access::refresh(&units).map_err(Into::into))?;
    if let Some(example) = changed.last() {
        let message = format!(
            "Changed the owner or access list of {} paths that units need, such as {}; the hold '{}' stops this",
            changed.len(),
            example.display(),
            holds::FILE_ACCESS
        );
        repairs::record_on_node(client, settings, "FileAccessRestored", &message).await;
    }
    Ok(watch.next_event().await?)
}
