//! Quorum behaviour: learner promotion, rejoining after a partition, a leader that loses its followers, stable peer
//! streams and group commit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_store_tests::cluster::{Cluster, Plan, eventually};
use keelson_store_tests::network::Network;
use keelson_store_tests::programs;
use keelson_store_tests::requests::{metric, put, status};
use keelson_store_tests::traffic::connect;
use tokio::runtime::Runtime;

const SERVE: Duration = Duration::from_secs(40);

fn cluster(
    program: PathBuf,
    members: usize,
    dir: &Path,
    network: Option<Network>,
) -> anyhow::Result<Cluster> {
    Cluster::new(Plan {
        program,
        members,
        dir,
        network,
        tls: None,
        flags: ["--heartbeat-interval=50", "--election-timeout=500"]
            .map(str::to_owned)
            .into(),
    })
}

/// The place of the member that all others follow, and its term.
async fn agreed(urls: &[String]) -> anyhow::Result<(usize, u64)> {
    let mut found = Vec::new();
    for url in urls {
        let status = status(url).await?;
        let own = status.header.context("an answer has a header")?.member_id;
        found.push((own, status.leader, status.raft_term));
    }
    let (_, leader, term) = found[0];
    let same = found.iter().all(|(_, led, at)| (*led, *at) == (leader, term));
    let place = found.iter().position(|(own, ..)| *own == leader);
    ensure!(same, "members, whom they follow, and terms: {found:?}");
    Ok((place.context("nobody leads")?, term))
}

/// Two voters and a learner: once that is promoted and an old voter has stopped, the majority needs it.
fn a_learner_becomes_a_voter(program: PathBuf) -> anyhow::Result<()> {
    const NOT_READY: &str = "etcdserver: can only promote a learner member which is in sync with leader";
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(program, 3, dir.path(), None)?;
    let peers: Vec<String> = cluster
        .members
        .iter()
        .map(|member| member.peer_url.clone())
        .collect();
    let voters = format!("--initial-cluster=m0={},m1={}", peers[0], peers[1]);
    cluster.start_with(0, &[&voters])?;
    cluster.start_with(1, &[&voters])?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[0], "before"))).with_context(|| cluster.tails())?;
    // Refused until members have been connected for a while.
    let id = eventually(SERVE, || {
        runtime.block_on(async {
            let learner = pb::MemberAddRequest {
                peer_ur_ls: vec![peers[2].clone()],
                is_learner: true,
            };
            let mut members = ClusterClient::new(connect(&urls[0]).await?);
            let added = members.member_add(learner).await?.into_inner();
            anyhow::Ok(added.member.context("an answer has the member")?.id)
        })
    })?;
    let promote = || {
        runtime.block_on(async {
            let mut members = ClusterClient::new(connect(&urls[0]).await?);
            anyhow::Ok(members.member_promote(pb::MemberPromoteRequest { id }).await?)
        })
    };
    let early = promote().err().context("it was promoted before it had started")?;
    ensure!(format!("{early:#}").contains(NOT_READY), "{early:#}");
    cluster.start_with(2, &["--initial-cluster-state=existing"])?;
    let promoted = eventually(SERVE, promote).with_context(|| cluster.tails())?;
    let members = promoted.into_inner().members;
    ensure!(
        members.len() == 3 && members.iter().all(|member| !member.is_learner),
        "{members:?}"
    );
    cluster.stop(0)?;
    for url in &urls[1..] {
        eventually(SERVE, || runtime.block_on(put(url, "after"))).with_context(|| cluster.tails())?;
    }
    cluster.stop_all()
}

#[test]
fn a_learner_of_etcd_becomes_a_voter() -> anyhow::Result<()> {
    a_learner_becomes_a_voter(programs::reference()?.join("etcd"))
}

#[test]
fn a_learner_of_kube_store_becomes_a_voter() -> anyhow::Result<()> {
    a_learner_becomes_a_voter(programs::kube_store()?)
}

#[test]
fn isolated_member_neither_disrupts_nor_leads() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let network = Some(Network::new(3)?);
    let mut cluster = cluster(programs::kube_store()?, 3, dir.path(), network)?;
    cluster.start_all()?;
    let urls = cluster.client_urls();
    let agree = || eventually(SERVE, || runtime.block_on(agreed(&urls))).with_context(|| cluster.tails());
    let network = cluster.network.as_ref().context("made with a network")?;
    let leaderless = |place: usize| {
        eventually(SERVE, || {
            let status = runtime.block_on(status(&urls[place]))?;
            ensure!(status.leader == 0, "it follows, or leads on: {status:?}");
            Ok(status.raft_term)
        })
    };
    let before = agree()?;
    let follower = (before.0 + 1) % 3;
    network.split(&[follower])?;
    // Whoever asks first whether it would be elected does not take a new term for that.
    let term = leaderless(follower)?;
    ensure!(term == before.1, "term {term} after {}", before.1);
    network.heal()?;
    let after = agree()?;
    ensure!(after == before, "an election: {before:?}, then {after:?}");
    // A leader that nobody hears gives up by itself, though nobody can tell it of another.
    network.split(&[before.0])?;
    leaderless(before.0)?;
    network.heal()?;
    let (_, term) = agree()?;
    ensure!(term > before.1, "nobody was elected");
    cluster.stop_all()
}

#[test]
fn members_keep_their_streams_and_writes_share_a_sync() -> anyhow::Result<()> {
    const WRITES: usize = 64;
    const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds_count";
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(programs::kube_store()?, 3, dir.path(), None)?;
    cluster.start_all()?;
    let urls = cluster.client_urls();
    let streams = || {
        eventually(SERVE, || {
            for url in &urls {
                let open = metric(url, "kube_store_peer_streams")?;
                ensure!(open == 2.0, "{open} streams come from two members");
            }
            let made = cluster.members.iter().map(|member| {
                let text = member.log_text();
                text.matches("connected to a peer").count()
            });
            Ok(made.collect::<Vec<_>>())
        })
    };
    let (leader, _) =
        eventually(SERVE, || runtime.block_on(agreed(&urls))).with_context(|| cluster.tails())?;
    let made = streams()?;
    let before = metric(&urls[leader], SYNCS)?;
    runtime.block_on(async {
        let kv = KvClient::new(connect(&urls[leader]).await?);
        let mut writing = tokio::task::JoinSet::new();
        for number in 0..WRITES {
            let mut kv = kv.clone();
            let put = pb::PutRequest {
                key: format!("{number}").into(),
                ..Default::default()
            };
            writing.spawn(async move { kv.put(put).await });
        }
        while let Some(written) = writing.join_next().await {
            written??;
        }
        anyhow::Ok(())
    })?;
    let syncs = metric(&urls[leader], SYNCS)? - before;
    println!("{syncs} syncs for {WRITES} writes");
    ensure!(
        (1.0..WRITES as f64 / 3.0).contains(&syncs),
        "{syncs} syncs for {WRITES} writes"
    );
    let still = streams()?;
    ensure!(still == made, "streams were made anew: {made:?}, then {still:?}");
    cluster.stop_all()
}
