//! Reads all objects below a prefix. Pages are decoded in parallel while the next one is fetched.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb::RangeRequest;
use keelson_proto::etcd::mvccpb::KeyValue;
use tokio::task::JoinSet;

use super::{Feed, Routes, read_entry, route};
use crate::cache::entry::Entry;
use crate::limits::{STORE_PAGE, STORE_PAGES_DECODING};
use crate::storage::keys::range_end;
use crate::storage::{Etcd, StoreError};

/// Entries by storage prefix, one unordered list for each of its routes.
#[derive(Default)]
pub(super) struct Found(HashMap<String, Vec<Vec<Entry>>>);

impl Found {
    /// Removes and returns the lists of a prefix that has `routes` routes.
    pub(super) fn take(&mut self, prefix: &str, routes: usize) -> Vec<Vec<Entry>> {
        let mut lists = self.0.remove(prefix).unwrap_or_default();
        lists.resize_with(routes, Vec::new);
        lists
    }

    fn lists(&mut self, prefix: &str, routes: usize) -> &mut [Vec<Entry>] {
        let lists = self.0.entry(prefix.to_owned()).or_default();
        lists.resize_with(routes, Vec::new);
        lists
    }

    fn merge(&mut self, other: Self) {
        for (prefix, added) in other.0 {
            for (list, entries) in self.lists(&prefix, added.len()).iter_mut().zip(added) {
                list.extend(entries);
            }
        }
    }
}

impl Feed {
    /// Reads every key with a prefix at one revision, which it returns. Revision 0 means the current one.
    pub(super) async fn read(
        &self,
        prefix: &str,
        mut revision: i64,
        routes: &Arc<Routes>,
    ) -> Result<(Found, i64), StoreError> {
        let (mut found, mut decoding) = (Found::default(), JoinSet::new());
        let end: Bytes = range_end(prefix.as_bytes()).into();
        let mut next = Some(Bytes::copy_from_slice(prefix.as_bytes()));
        while let Some(key) = next {
            let request = RangeRequest {
                key,
                range_end: end.clone(),
                limit: STORE_PAGE,
                revision,
                ..Default::default()
            };
            let page = self.store.range(request).await?;
            if revision == 0 {
                revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().filter(|_| page.more);
            next = last.map(|last| [&last.key[..], &[0]].concat().into());
            decoding.spawn(decode(
                self.store.clone(),
                self.root.clone(),
                routes.clone(),
                page.kvs,
            ));
            let allowed = if next.is_some() {
                STORE_PAGES_DECODING - 1
            } else {
                0
            };
            while decoding.len() > allowed {
                match decoding.join_next().await {
                    Some(Ok(page)) => found.merge(page),
                    Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    // Only the runtime's shutdown cancels a task. A partial result must not fill a cache.
                    _ => std::future::pending().await,
                }
            }
        }
        Ok((found, revision))
    }
}

async fn decode(store: Etcd, root: String, routes: Arc<Routes>, page: Vec<KeyValue>) -> Found {
    let mut found = Found::default();
    for kv in &page {
        let key = String::from_utf8_lossy(&kv.key);
        let Some((prefix, targets, local)) = route(&root, &routes, &key) else {
            continue;
        };
        for (target, entries) in targets.iter().zip(found.lists(prefix, targets.len())) {
            entries.push(read_entry(&store, &*target.decode, local, kv).await);
        }
        // Lets health probes run while all worker threads decode.
        tokio::task::yield_now().await;
    }
    found
}
