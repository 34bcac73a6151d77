//! Reads all objects below a prefix. Pages are decoded in parallel while the next one is fetched.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use keelson_proto::etcd::etcdserverpb::RangeRequest;
use keelson_proto::etcd::mvccpb::KeyValue;
use tokio::task::JoinSet;

use super::{Feed, Routes, read_entry, route};
use crate::cache::entry::Entry;
use crate::limits::{LONG_WORK_BYTES, STORE_CRD_PAGE, STORE_PAGE, STORE_PAGES_DECODING};
use crate::long_work::always_aside;
use crate::storage::keys::{CRD_PREFIX, range_end};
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

/// The unread part of a range of keys.
pub(super) struct Cursor {
    next: Option<Bytes>,
    end: Bytes,
    /// 0 stands for the current revision, until the next page is read.
    pub(super) revision: i64,
}

impl Cursor {
    pub(super) fn below(prefix: &str, revision: i64) -> Self {
        Self {
            next: Some(Bytes::copy_from_slice(prefix.as_bytes())),
            end: range_end(prefix.as_bytes()).into(),
            revision,
        }
    }

    /// The end and the limit of the page that starts at `key`. CRDs are read apart from other keys, in small pages.
    fn page_bounds(&self, root: &str, key: &[u8]) -> (Bytes, i64) {
        let first = format!("{root}{CRD_PREFIX}/").into_bytes();
        let (end, limit) = if key.starts_with(&first) {
            (Bytes::from(range_end(&first)), STORE_CRD_PAGE)
        } else if key < first.as_slice() {
            (Bytes::from(first), STORE_PAGE)
        } else {
            (self.end.clone(), STORE_PAGE)
        };
        (std::cmp::min(end, self.end.clone()), limit)
    }

    /// Moves past a page that was asked up to `end`. `last` is its last key, if the limit cut it short.
    fn advance(&mut self, end: Bytes, last: Option<&[u8]>) {
        self.next = match last {
            Some(last) => Some([last, &[0]].concat().into()),
            None => (end != self.end).then_some(end),
        };
    }
}

impl Feed {
    /// Reads every key with a prefix at one revision, which it returns. Revision 0 means the current one.
    pub(super) async fn read(
        &self,
        prefix: &str,
        revision: i64,
        routes: &Arc<Routes>,
    ) -> Result<(Found, i64), StoreError> {
        let (mut cursor, mut found) = (Cursor::below(prefix, revision), Found::default());
        self.read_rest(&mut cursor, routes, &mut found).await?;
        Ok((found, cursor.revision))
    }

    /// Reads every key below the root, except those of caches that are loading.
    pub(super) async fn read_undeferred(
        &self,
        revision: i64,
        routes: &Arc<Routes>,
    ) -> Result<Found, StoreError> {
        let all = routes.values().flatten();
        let mut skipped: Vec<&str> = all.filter_map(|route| route.cache.loading_from()).collect();
        skipped.sort_unstable();
        let mut rest = Cursor::below(&self.root, revision);
        let before = |prefix: &str| Cursor {
            next: rest.next.replace(range_end(prefix.as_bytes()).into()),
            end: Bytes::copy_from_slice(prefix.as_bytes()),
            revision,
        };
        let mut ranges: Vec<Cursor> = skipped.into_iter().map(before).collect();
        ranges.push(rest);
        // Side by side, so that a compaction has little time to take the revision away.
        let reads = ranges.into_iter().map(|mut cursor| async move {
            let mut found = Found::default();
            self.read_rest(&mut cursor, routes, &mut found)
                .await
                .map(|()| found)
        });
        let mut found = Found::default();
        for part in futures::future::try_join_all(reads).await? {
            found.merge(part);
        }
        Ok(found)
    }

    /// Reads to the end of the range. After an error, `found` has everything before the cursor.
    pub(super) async fn read_rest(
        &self,
        cursor: &mut Cursor,
        routes: &Arc<Routes>,
        found: &mut Found,
    ) -> Result<(), StoreError> {
        let mut decoding = JoinSet::new();
        let outcome = loop {
            let page = match self.next_page(cursor).await {
                Ok(Some(page)) => page,
                end => break end.map(drop),
            };
            let is_long = page.iter().map(|kv| kv.value.len()).sum::<usize>() >= LONG_WORK_BYTES;
            let work = decode(self.store.clone(), self.root.clone(), routes.clone(), page);
            // On a worker, a page would either hold up requests or wait behind those of every returning client.
            match is_long {
                true => decoding.spawn(always_aside(work)),
                false => decoding.spawn(work),
            };
            collect(&mut decoding, STORE_PAGES_DECODING - 1, found).await;
        };
        collect(&mut decoding, 0, found).await;
        outcome
    }

    async fn next_page(&self, cursor: &mut Cursor) -> Result<Option<Vec<KeyValue>>, StoreError> {
        let Some(key) = cursor.next.clone() else {
            return Ok(None);
        };
        let (end, limit) = cursor.page_bounds(&self.root, &key);
        let request = RangeRequest {
            key,
            range_end: end.clone(),
            limit,
            revision: cursor.revision,
            ..Default::default()
        };
        let page = self.store.range(request).await?;
        if cursor.revision == 0 {
            cursor.revision = page.header.as_ref().map_or(0, |header| header.revision);
        }
        let last = page.kvs.last().filter(|_| page.more);
        cursor.advance(end, last.map(|last| &last.key[..]));
        Ok(Some(page.kvs))
    }
}

/// Waits until at most `allowed` pages are being decoded.
async fn collect(decoding: &mut JoinSet<Found>, allowed: usize, found: &mut Found) {
    while decoding.len() > allowed {
        match decoding.join_next().await {
            Some(Ok(page)) => found.merge(page),
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // Only the runtime's shutdown cancels a task. A partial result must not fill a cache.
            _ => std::future::pending().await,
        }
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
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes of the pages of a range.
    fn pages(keys: &[String], prefix: &str) -> Vec<usize> {
        let (mut cursor, mut sizes) = (Cursor::below(prefix, 1), Vec::new());
        while let Some(first) = cursor.next.clone() {
            let (end, limit) = cursor.page_bounds("/r/", &first);
            let limit = usize::try_from(limit).unwrap();
            let mut found: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
            found.retain(|key| &first[..] <= *key && *key < &end[..]);
            sizes.push(found.len().min(limit));
            cursor.advance(end, (found.len() > limit).then(|| found[limit - 1]));
        }
        sizes
    }

    #[test]
    fn only_crds_are_read_in_small_pages() {
        let small = usize::try_from(STORE_CRD_PAGE).unwrap();
        let mut keys = Vec::new();
        for prefix in ["a.io/things", CRD_PREFIX, "pods"] {
            keys.extend((0..=small).map(|number| format!("/r/{prefix}/{number:04}")));
        }
        assert_eq!(pages(&keys, "/r/"), [small + 1, small, 1, small + 1]);
        assert_eq!(pages(&keys, "/r/a.io/things/"), [small + 1]);
        assert_eq!(pages(&keys, &format!("/r/{CRD_PREFIX}/")), [small, 1]);
        assert_eq!(pages(&keys, "/r/pods/"), [small + 1]);
    }
}
