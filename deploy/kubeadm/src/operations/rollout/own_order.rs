//! Waits for the order that this node still runs, as after an interrupted rollout or a power cut.

use super::{Error, Rollout, announce_wait};
use crate::host::orders;
use crate::io::watch::Listing;
use crate::model::settings::Settings;

impl Rollout {
    /// An order changes this node's settings and keys, and the cluster's ConfigMaps, so checks and plans must come
    /// after it. This reads the node's own state, because the order may be restarting the API server.
    pub(crate) async fn after_own_order(self) -> anyhow::Result<Self> {
        let layout = &self.settings.layout;
        let is_running = || orders::receipt(layout).is_some_and(|receipt| receipt.history.running);
        if is_running() {
            announce_wait(&self.settings.node.name);
            let listing = Listing::of(&layout.orders())?;
            let finished = async {
                while is_running() {
                    listing.next_event().await?;
                }
                std::io::Result::Ok(())
            };
            tokio::time::timeout(self.node_limit, finished)
                .await
                .map_err(|_| Error::TimedOut(self.node_limit, "an earlier order"))??;
        }
        let settings = Settings::load(layout)?.unwrap_or(self.settings);
        Ok(Self { settings, ..self })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn with_running_order(settings: &Settings, node_limit: Duration) -> Rollout {
        orders::update(&settings.layout, |state| state.history.running = true).unwrap();
        Rollout {
            settings: settings.clone(),
            batch_size: 1,
            node_limit,
            skipped: Vec::new(),
            _lock: tempfile::tempfile().unwrap(),
        }
    }

    #[tokio::test]
    async fn reads_the_settings_after_the_order_has_finished() {
        let (_dir, mut settings) = crate::testing::control_node();
        let mut waiting = Box::pin(with_running_order(&settings, Duration::from_secs(60)).after_own_order());
        assert!(futures::poll!(&mut waiting).is_pending());
        settings.bin_dir = "/new/release".into();
        settings.save().unwrap();
        orders::update(&settings.layout, |state| state.finish(None)).unwrap();
        assert_eq!(waiting.await.unwrap().settings.bin_dir, settings.bin_dir);
    }

    #[tokio::test]
    async fn times_out_if_the_order_does_not_finish() {
        let (_dir, settings) = crate::testing::control_node();
        let rollout = with_running_order(&settings, Duration::from_millis(1));
        let error = rollout.after_own_order().await.err().unwrap();
        assert!(
            matches!(error.downcast_ref(), Some(Error::TimedOut(..))),
            "{error}"
        );
    }
}
