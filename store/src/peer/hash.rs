//! Fetches peers' data hashes, each on its own stream so that Raft messages are not delayed.

use std::time::Duration;

use futures::future::join_all;
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_store_mvcc::hash::KvHash;

use super::client::Stream;
use super::frame::{self, Hashed, Hello, Purpose, Welcome};
use super::{Dialer, Identity, Inner};
use crate::limits::HELLO_BYTES_MAX;

/// Time a member has to read all it holds.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Asks all other members at once. Those that do not answer, or cannot tell of that revision, are left out.
pub async fn hashes(
    dialer: &Dialer,
    own: Identity,
    members: &[pb::Member],
    revision: i64,
) -> Vec<(u64, KvHash)> {
    let others = members.iter().filter(|member| member.id != own.member_id);
    let asked = others.map(|member| async move {
        let hash = fetch(dialer, own, member, revision).await;
        let hash = hash.inspect_err(|error| {
            let member = format!("{:x}", member.id);
            tracing::warn!(member, revision, %error, "cannot fetch a member's hash");
        });
        Some((member.id, hash.ok()?))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

async fn fetch(
    dialer: &Dialer,
    own: Identity,
    member: &pb::Member,
    revision: i64,
) -> std::io::Result<KvHash> {
    let hello = Hello {
        purpose: Purpose::Hash as i32,
        cluster_id: own.cluster_id,
        from: own.member_id,
        to: member.id,
        revision,
        ..Default::default()
    };
    let (mut stream, _) = dialer.dial(&member.peer_ur_ls, &hello).await?;
    let answer = frame::read(&mut stream, HELLO_BYTES_MAX);
    let hashed: Hashed = tokio::time::timeout(TIMEOUT, answer).await??;
    if !hashed.refused.is_empty() {
        return Err(std::io::Error::other(hashed.refused));
    }
    Ok(KvHash {
        hash: hashed.hash,
        compact_revision: hashed.compact_revision,
        hash_revision: hashed.hash_revision,
        revision: hashed.revision,
    })
}

/// Answers one that was welcomed.
pub(super) async fn answer(
    mut stream: Box<dyn Stream>,
    inner: &Inner,
    revision: i64,
    welcome: Welcome,
) -> std::io::Result<()> {
    frame::write(&mut stream, &welcome).await?;
    let shared = inner.shared.clone();
    let hash = tokio::task::spawn_blocking(move || shared.hash_kv(revision)).await;
    let hashed = match hash.map_err(std::io::Error::other)? {
        Ok(hash) => Hashed {
            refused: String::new(),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
            revision: hash.revision,
        },
        Err(failure) => Hashed {
            refused: failure.to_string(),
            ..Default::default()
        },
    };
    frame::write(&mut stream, &hashed).await
}
