//! Keeps the files of running units usable when someone replaces them or changes their owners or modes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::duty::Run;
use crate::host::access;
use crate::io::files;
use crate::io::watch::Listing;
use crate::model::holds;
use crate::operations::api;
use crate::render::units::access::{Need, Use};

/// Lets a program finish with a file, and bounds the cost of a busy directory.
const BATCH_PERIOD: Duration = Duration::from_secs(1);

/// Turns the notes of starting units into events.
pub(super) async fn report_starts(run: &Run) -> anyhow::Result<()> {
    loop {
        let listing = Listing::of(access::NOTES_DIR.as_ref())?;
        for path in &listing.files {
            // The unit may be the API server.
            api::probe(&run.client).await?;
            let message = files::read(path);
            files::remove_file(path)?;
            run.record("FileAccessRestored", &message?).await;
        }
        run.wait(listing.next_event()).await.transpose()?;
        run.pause(BATCH_PERIOD * 5).await;
    }
}

pub(super) async fn keep(run: &Run) -> anyhow::Result<()> {
    loop {
        let watch = grant(run).await?;
        run.wait(watch.next_event()).await.transpose()?;
        run.pause(BATCH_PERIOD).await;
    }
}

/// Grants what is missing, and returns a watch of the paths.
async fn grant(run: &Run) -> anyhow::Result<Listing> {
    let units = access::installed_units(&run.settings)?;
    let needs: Vec<Need> = units
        .iter()
        .flat_map(access::refreshed_needs)
        .filter(|need| need.usage != Use::Run)
        .collect();
    if needs.is_empty() {
        return Listing::of_permissions([]);
    }
    let unit_dir = run.settings.layout.units();
    let paths = needs
        .iter()
        .flat_map(|need| need.path.ancestors())
        .chain([unit_dir.as_path()]);
    let watch = Listing::of_permissions(BTreeSet::from_iter(paths))?;
    let changed = access::refresh(&units)?;
    if let Some(example) = changed.last() {
        let message = format!(
            "Changed the owner or access list of {} paths that units need, such as {}; the hold '{}' stops this",
            changed.len(),
            example.display(),
            holds::FILE_ACCESS
        );
        run.record("FileAccessRestored", &message).await;
    }
    Ok(watch)
}
