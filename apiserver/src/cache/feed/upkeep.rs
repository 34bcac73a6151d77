//! Periodic work on the caches: frees old changes, and retries objects whose key was missing or whose KMS plugin was down.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use keelson_proto::etcd::mvccpb::KeyValue;

use super::{Feed, Route, read_entry};

const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Feed {
    pub(super) async fn upkeep(&self) -> Infallible {
        let mut reported = 0;
        loop {
            let mut unreadable = Vec::new();
            for (prefix, routes) in self.routes().iter() {
                for route in routes {
                    route.cache.trim(Instant::now());
                    self.retry(prefix, route).await;
                    unreadable.extend(route.cache.unreadable());
                }
            }
            let count = unreadable.len();
            if count != reported
                && let Some(first) = unreadable.first().and_then(|entry| entry.unreadable())
            {
                tracing::error!(
                    count,
                    first = first.message,
                    "stored objects are unreadable; requests for them fail"
                );
            }
            reported = count;
            if count == 0 {
                let _ = tokio::time::timeout(IDLE_INTERVAL, self.unreadable.notified()).await;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn retry(&self, prefix: &str, route: &Route) {
        for placeholder in route.cache.unreadable() {
            let Some(value) = placeholder.unreadable().and_then(|why| why.encrypted.clone()) else {
                continue;
            };
            let kv = KeyValue {
                key: format!("{}{prefix}/{}", self.root, placeholder.key).into(),
                value,
                mod_revision: placeholder.revision,
                ..KeyValue::default()
            };
            let entry = read_entry(&self.store, &*route.decode, &placeholder.key, &kv).await;
            if entry.unreadable().is_none() {
                route.cache.recover(entry);
            }
            tokio::task::consume_budget().await;
        }
    }
}
