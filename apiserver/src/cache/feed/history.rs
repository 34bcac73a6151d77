//! How many past revisions a starting server replays.
//!
//! A watch can resume only from a revision in that history. Otherwise its client lists again, and as every node watches all
//! Nodes and EndpointSlices, those lists cost the square of the nodes. Heartbeats use up revisions, so the history grows
//! with the cluster.
//!
//! Caches that load later, such as that of pods, skip their changes before the last `HISTORY_REVISIONS`. Decoding a burst of
//! them would keep the server from renewing Leases, and a node that lists its own pods again costs little.

use keelson_proto::etcd::etcdserverpb::RangeRequest;

use super::Feed;
use crate::limits::{HISTORY_REVISIONS, HISTORY_REVISIONS_MAX, HISTORY_REVISIONS_PER_NODE};
use crate::storage::StoreError;
use crate::storage::keys::{NODE_PREFIX, range_end};

impl Feed {
    pub(super) async fn count_nodes(&self) -> Result<i64, StoreError> {
        let prefix = format!("{}{NODE_PREFIX}/", self.root);
        let request = RangeRequest {
            range_end: range_end(prefix.as_bytes()).into(),
            key: prefix.into(),
            count_only: true,
            ..Default::default()
        };
        Ok(self.store.range(request).await?.count)
    }
}

/// The revision to read at. The store has none before `compacted`.
pub(super) fn start(compacted: i64, now: i64, nodes: i64) -> i64 {
    let length = (HISTORY_REVISIONS + nodes * HISTORY_REVISIONS_PER_NODE).min(HISTORY_REVISIONS_MAX);
    (now - length).max(compacted).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_by_its_limit_and_by_the_store() {
        let now = 1_000_000;
        assert_eq!(start(0, now, 0), now - HISTORY_REVISIONS);
        assert_eq!(start(0, now, 100_000), now - HISTORY_REVISIONS_MAX);
        assert_eq!(start(now - 7, now, 0), now - 7, "compacted lately");
        assert_eq!(start(0, HISTORY_REVISIONS, 0), 1, "a young store");
        assert_eq!(start(0, 1, 0), 1);
    }
}
