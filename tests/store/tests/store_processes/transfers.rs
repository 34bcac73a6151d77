//! A snapshot transfer to a new member resumes after the member is killed or the link fails. `store/src/peer/tests.rs`
//! covers the handling of single chunks.

use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_tests::cluster::{Cluster, Member, Plan, eventually};
use keelson_store_tests::network::Network;
use keelson_store_tests::programs;
use keelson_store_tests::requests::put;
use keelson_store_tests::traffic::connect;
use regex::Regex;
use tokio::runtime::Runtime;

const SERVE: Duration = Duration::from_secs(40);
/// The snapshot holds so many transactions of so many keys with so many bytes.
const TXNS: usize = 24;
const KEYS: usize = 128;
const VALUE_BYTES: usize = 8 << 10;
/// What hosts send: the snapshot takes some seconds.
const KBIT: u32 = 40_000;
/// What must have come of it, each time, before its way breaks.
const SOME_BYTES: u64 = 4 << 20;

async fn fill(url: &str) -> anyhow::Result<()> {
    let mut kv = KvClient::new(connect(url).await?);
    for txn in 0..TXNS {
        let puts = (0..KEYS).map(|key| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: format!("{txn}/{key}").into(),
                value: vec![(txn * KEYS + key) as u8; VALUE_BYTES].into(),
                ..Default::default()
            })),
        });
        let txn = pb::TxnRequest {
            success: puts.collect(),
            ..Default::default()
        };
        kv.txn(txn).await?;
    }
    Ok(())
}

/// Bytes that have come of the snapshot a member is being sent.
fn arrived(member: &Member) -> anyhow::Result<u64> {
    for entry in std::fs::read_dir(member.data.join("member/snap"))? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|ending| ending == "part") {
            return Ok(entry.metadata()?.len());
        }
    }
    anyhow::bail!("no snapshot is on its way to {}", member.name)
}

fn arrives(cluster: &Cluster, place: usize, bytes: u64) -> anyhow::Result<()> {
    eventually(SERVE, || {
        let here = arrived(&cluster.members[place])?;
        ensure!(here >= bytes, "{here} bytes have come");
        Ok(())
    })
    .with_context(|| cluster.tails())
}

/// From where on the leader has sent a snapshot, each time.
fn offsets(leader: &Member) -> anyhow::Result<Vec<u64>> {
    let sending = Regex::new(r"sending a snapshot .*offset=(\d+)")?;
    let text = leader.log_text();
    let offsets = sending.captures_iter(&text).map(|found| found[1].parse());
    Ok(offsets.collect::<Result<_, _>>()?)
}

fn failures(leader: &Member) -> usize {
    leader.log_text().matches("a snapshot was not delivered").count()
}

fn network(cluster: &Cluster) -> anyhow::Result<&Network> {
    cluster.network.as_ref().context("made with a network")
}

async fn hash(url: &str, revision: i64) -> anyhow::Result<u32> {
    let mut members = MaintenanceClient::new(connect(url).await?);
    let hashed = members.hash_kv(pb::HashKvRequest { revision }).await?;
    Ok(hashed.into_inner().hash)
}

#[test]
fn resumes_a_snapshot_after_receiver_restart_and_link_failure() -> anyhow::Result<()> {
    const JOINS: &[&str] = &["--initial-cluster-state=existing"];
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = Cluster::new(Plan {
        program: programs::kube_store()?,
        members: 2,
        dir: dir.path(),
        network: Some(Network::new(2)?),
        tls: None,
        flags: Vec::new(),
    })?;
    let peers = [0, 1].map(|place| cluster.members[place].peer_url.clone());
    let urls = cluster.client_urls();
    cluster.start_with(0, &[&format!("--initial-cluster=m0={}", peers[0])])?;
    eventually(SERVE, || runtime.block_on(put(&urls[0], "serves"))).with_context(|| cluster.tails())?;
    runtime.block_on(fill(&urls[0]))?;
    network(&cluster)?.slow(KBIT)?;
    // A learner: the leader needs nobody's consent to go on leading.
    let learner = pb::MemberAddRequest {
        peer_ur_ls: vec![peers[1].clone()],
        is_learner: true,
    };
    let id = runtime.block_on(async {
        let mut members = ClusterClient::new(connect(&urls[0]).await?);
        let added = members.member_add(learner).await?.into_inner();
        anyhow::Ok(added.member.context("no member")?.id)
    })?;

    cluster.start_with(1, JOINS)?;
    arrives(&cluster, 1, SOME_BYTES)?;
    cluster.kill(1)?;
    let at_kill = arrived(&cluster.members[1])?;

    cluster.start_with(1, JOINS)?;
    arrives(&cluster, 1, at_kill + SOME_BYTES)?;
    let before = failures(&cluster.members[0]);
    network(&cluster)?.reset(0, 1)?;
    eventually(SERVE, || {
        ensure!(failures(&cluster.members[0]) > before, "the leader sends on");
        Ok(())
    })?;
    let at_break = arrived(&cluster.members[1])?;
    network(&cluster)?.heal()?;

    // Only a member that has caught up is promoted, and only then it tells its hash.
    eventually(SERVE, || {
        runtime.block_on(async {
            let mut members = ClusterClient::new(connect(&urls[0]).await?);
            members.member_promote(pb::MemberPromoteRequest { id }).await?;
            anyhow::Ok(())
        })
    })
    .with_context(|| cluster.tails())?;
    eventually(SERVE, || {
        let [leader, follower] = [0, 1].map(|place| runtime.block_on(hash(&urls[place], 0)));
        let (leader, follower) = (leader?, follower?);
        ensure!(
            leader == follower,
            "the leader has {leader}, the follower {follower}"
        );
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    let offsets = offsets(&cluster.members[0])?;
    ensure!(
        matches!(offsets[..], [0, second, third] if second == at_kill && third >= at_break),
        "sent from {offsets:?} on; {at_kill} bytes had come at the kill, {at_break} at the break"
    );
    cluster.stop_all()
}
