//! Watches the directory of holds for all duties.

use super::duty::Run;
use crate::io::files;
use crate::io::watch::Listing;
use crate::model::holds;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let dir = holds::directory(&run.settings.layout);
    loop {
        // keelson-network must be able to look into it.
        let listing = files::create_dirs(&dir).and_then(|()| Listing::of(&dir));
        // Without a watch, the retries still wake the duties.
        run.announce_holds().await;
        let listing = listing?;
        run.findings.request_report();
        run.wait(listing.next_event()).await.transpose()?;
    }
}
