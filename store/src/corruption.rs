//! Corruption checks: compares data hashes with peers at startup, and periodically on the leader.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::auth::Caller;
use keelson_store_mvcc::command::Op;
use keelson_store_mvcc::hash::KvHash;

use crate::api::Api;
use crate::member::Shared;
use crate::peer::{Dialer, Identity, Peers, hashes};

/// Refuses to serve what others do not have. Those that are not there, or have compacted otherwise, say nothing.
pub async fn check_at_start(shared: &Arc<Shared>, dialer: &Dialer, own: Identity) -> anyhow::Result<()> {
    let hash = hash(shared).await?;
    let members = shared.members.borrow().clone();
    let others = hashes(dialer, own, &members, hash.hash_revision).await;
    let different = others.iter().filter(|(_, other)| differ(&hash, other));
    let different: Vec<String> = different.map(|(id, _)| format!("{id:x}")).collect();
    if different.is_empty() {
        tracing::info!(members = others.len(), "initial corruption check passed");
        return Ok(());
    }
    let (id, revision) = (own.member_id, hash.hash_revision);
    bail!(crate::advice::unusable_data(&format!(
        "member {id:x} found data inconsistency with peers: at revision {revision} its hash differs from {}. \
         Find the member that differs from the majority with `kube-store hash --endpoints=URLS \
         --revision={revision}`, and replace it. {}",
        different.join(", "),
        crate::advice::REPLACE_MEMBER
    )))
}

/// Compares now and then, and raises the CORRUPT alarm for a member that differs.
pub async fn watch(api: Arc<Api>, peers: Peers, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        if !api.shared.status().leading {
            continue;
        }
        match compare(&api, &peers).await {
            Ok(None) => {}
            Ok(Some((member, what))) => {
                tracing::error!(member = format!("{member:x}"), what, "members differ");
                raise(&api, member).await;
            }
            Err(error) => tracing::warn!(%error, "corruption check failed to run"),
        }
    }
}

async fn raise(api: &Api, member: u64) {
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id: member,
        alarm: pb::AlarmType::Corrupt as i32,
    };
    if let Err(error) = api.propose(&Caller::default(), Op::Alarm(alarm)).await {
        tracing::warn!(%error, "the CORRUPT alarm could not be raised");
    }
}

async fn hash(shared: &Arc<Shared>) -> anyhow::Result<KvHash> {
    let shared = shared.clone();
    let hash = tokio::task::spawn_blocking(move || shared.hash_kv(0)).await?;
    hash.context("cannot hash this member's data")
}

/// The first follower that holds what it cannot, and what that is.
async fn compare(api: &Api, peers: &Peers) -> anyhow::Result<Option<(u64, &'static str)>> {
    let hash = hash(&api.shared).await?;
    let others = peers.hashes(hash.hash_revision).await;
    // Whatever they had applied was committed, so it is here after this.
    api.linearize().await?;
    let (revision, compacted) = {
        let state = api.shared.state.read();
        (state.revision(), state.compacted())
    };
    let wrong = |(id, other): &(u64, KvHash)| Some((*id, wrong(&hash, revision, compacted, other)?));
    Ok(others.iter().find_map(wrong))
}

/// What a follower's answer shows to be wrong, to a leader that has `hash` and was at a revision and a compaction afterwards.
fn wrong(hash: &KvHash, revision: i64, compacted: i64, follower: &KvHash) -> Option<&'static str> {
    if follower.revision > revision {
        Some("its revision is ahead of the leader's")
    } else if follower.compact_revision > compacted {
        Some("its compact revision is ahead of the leader's")
    } else {
        differ(hash, follower).then_some("its hash differs from the leader's")
    }
}

/// Whether two members that compacted alike hold something else at one revision.
fn differ(one: &KvHash, other: &KvHash) -> bool {
    let place = |hash: &KvHash| (hash.compact_revision, hash.hash_revision);
    place(one) == place(other) && one.hash != other.hash
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_is_corrupt_if_ahead_or_its_hash_differs() {
        let hash = |hash, compact_revision, revision| KvHash {
            hash,
            compact_revision,
            hash_revision: 10,
            revision,
        };
        let own = hash(1, 5, 10);
        for (follower, expected) in [
            (hash(1, 5, 10), false),
            (hash(1, 5, 12), false),
            (hash(1, 5, 13), true),
            (hash(2, 5, 10), true),
            // Other versions count for other compactions.
            (hash(2, 4, 10), false),
            (hash(2, 6, 10), false),
            (hash(2, 7, 10), true),
        ] {
            assert_eq!(wrong(&own, 12, 6, &follower).is_some(), expected, "{follower:?}");
        }
    }
}
