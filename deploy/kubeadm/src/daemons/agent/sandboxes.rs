//! Restores what the runtime needs for the sandbox of every pod: the pause image, and the link to the CNI plugins.

use std::time::Duration;

use anyhow::Context;

use super::duty::{Run, ShownElsewhere};
use crate::host::{cri, plugin_link};
use crate::operations::pause_image::{self, PauseImage};

/// CRI does not announce the removal of an image.
const RECHECK_INTERVAL: Duration = Duration::from_secs(20);

/// A slow pass notices that the runtime's configuration names another image.
pub(super) async fn keep_pause_image(run: &Run) -> anyhow::Result<()> {
    let (settings, socket) = (&run.settings, &run.settings.node.cri_socket);
    loop {
        if pause_image::is_provided(settings) {
            cri::wait_for(socket).await.context(ShownElsewhere)?;
        }
        let Some(PauseImage { name, was_imported }) = pause_image::ensure(settings).await? else {
            run.wait(std::future::pending::<()>()).await;
            continue;
        };
        if was_imported {
            let message = format!("Imported the pause image as {name}, because the runtime lacked it");
            run.record("ImagesRestored", &message).await;
        }
        run.wait(until_gone(socket, &name)).await;
    }
}

async fn until_gone(socket: &str, name: &str) {
    loop {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        if matches!(cri::has_image(socket, name).await, Ok(false)) {
            return;
        }
    }
}

pub(super) async fn keep_plugin_link(run: &Run) -> anyhow::Result<()> {
    loop {
        // A node with a read-only /opt works without the link, and must not stop rollouts.
        let restored =
            plugin_link::restore(&run.settings.layout).context("link /opt/cni/bin to the standard plugins");
        if restored.context(ShownElsewhere)? {
            let message = "Linked the missing /opt/cni/bin to the standard CNI plugins";
            run.record("PluginLinkRestored", message).await;
        }
        run.pause(RECHECK_INTERVAL).await;
    }
}
