//! Installs the cluster's encryption keys on a control node.

use super::duty::{Cause, Run};
use crate::operations::encryption;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(encryption::CONFIG_MAP, async |found, cause| {
        if cause == Cause::SlowPass
            && found.is_some_and(|found| encryption::is_installed(&run.settings, &found))
        {
            return Ok(());
        }
        // The watch may be behind, and older keys must never be installed.
        encryption::fetch(&run.client, &run.settings).await
    })
    .await
}
