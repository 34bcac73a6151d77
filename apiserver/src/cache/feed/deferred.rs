//! Loads the large caches while the feed already follows the store.
//!
//! Such a cache holds every change after the last one that the feed skipped. Its pages therefore need not be of one
//! revision: after a compaction the load continues from the same key at a newer one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::load::{Cursor, Found};
use super::{Feed, Route, Routes};
use crate::limits::LONG_LOAD_OBJECTS;
use crate::long_work::aside_if;
use crate::storage::StoreError;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Feed {
    /// The feed watches from after `revision`.
    pub(super) async fn load_deferred(&self, revision: i64) {
        let routes = self.routes();
        let loads = routes
            .iter()
            .flat_map(|(prefix, routes)| routes.iter().map(move |route| self.load(prefix, route, revision)));
        futures::future::join_all(loads).await;
        self.loaded.send_replace(true);
    }

    async fn load(&self, resource: &str, route: &Route, revision: i64) {
        let (began, mut first) = (Instant::now(), revision.max(route.cache.held_after()));
        while let Some(prefix) = route.cache.loading_from() {
            let routes = Arc::new(Routes::from([(resource.to_owned(), vec![route.clone()])]));
            let (mut cursor, mut found) = (Cursor::below(prefix, first), Found::default());
            while let Err(error) = self.read_rest(&mut cursor, &routes, &mut found).await {
                if matches!(error, StoreError::Compacted) {
                    cursor.revision = 0;
                } else {
                    tracing::warn!(resource, %error, "cannot load the watch cache; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
            self.progress.wait_caught_up(cursor.revision).await;
            let entries = found.take(resource, 1).pop().unwrap_or_default();
            let objects = entries.len();
            let finish = || route.cache.finish_loading(entries, first, cursor.revision);
            if !aside_if(objects > LONG_LOAD_OBJECTS, finish) {
                tracing::warn!(
                    resource,
                    "too many changes during the load of the watch cache; starting again"
                );
                first = self.progress.revision();
            } else if objects > 0 {
                tracing::info!(resource, objects, elapsed = ?began.elapsed(), "loaded the watch cache");
            }
        }
    }
}
