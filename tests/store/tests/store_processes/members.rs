//! Member behaviour: quorum with seven members, leadership transfer on a slow disk, failover on a full disk, resumed
//! snapshot transfers and reuse of disk space.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use keelson_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_store_disk::bbolt::Writer;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{Disk, RealDisk, wal};
use keelson_store_mvcc::backend::Backend;
use keelson_store_mvcc::command::Op;
use keelson_store_raft::{Entry, Message as RaftMessage};
use keelson_store_tests::cluster::{Cluster, Plan, eventually};
use keelson_store_tests::disk::SmallDisk;
use keelson_store_tests::judge::open_state;
use keelson_store_tests::programs;
use keelson_store_tests::traffic::connect;
use kube_store::limits::{HELLO_BYTES_MAX, SNAPSHOT_PIECE_BYTES};
use kube_store::member::open::Layout;
use kube_store::peer::frame::{self, Hello, MAGIC, Purpose, Welcome};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

const SERVE: Duration = Duration::from_secs(40);

fn cluster(members: usize, dir: &Path, flags: &[&str]) -> anyhow::Result<Cluster> {
    Cluster::new(Plan {
        program: programs::kube_store()?,
        members,
        dir,
        network: None,
        tls: None,
        flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
    })
}

async fn put(url: &str, key: &str, bytes: usize) -> anyhow::Result<()> {
    let request = pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    };
    KvClient::new(connect(url).await?).put(request).await?;
    Ok(())
}

async fn status(url: &str) -> anyhow::Result<pb::StatusResponse> {
    let mut members = MaintenanceClient::new(connect(url).await?);
    Ok(members.status(pb::StatusRequest {}).await?.into_inner())
}

/// The place of the leader.
async fn leader(cluster: &Cluster) -> anyhow::Result<usize> {
    for (place, url) in cluster.client_urls().iter().enumerate() {
        let status = status(url).await?;
        if status.header.context("an answer has a header")?.member_id == status.leader {
            return Ok(place);
        }
    }
    anyhow::bail!("nobody leads")
}

#[test]
fn seven_members_tolerate_three_failures() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(7, dir.path(), &[])?;
    cluster.start_all()?;
    let urls = cluster.client_urls();
    let write = |key| eventually(SERVE, || runtime.block_on(put(&urls[6], key, 10)));
    write("all").with_context(|| cluster.tails())?;
    for place in 0..3 {
        cluster.kill(place)?;
    }
    write("four").with_context(|| cluster.tails())?;
    cluster.kill(3)?;
    let refused = runtime.block_on(put(&urls[6], "three", 10));
    let refused = refused.err().context("written by a minority")?.to_string();
    ensure!(refused.contains("etcdserver: request timed out"), "{refused}");
    cluster.start(3)?;
    write("four again").with_context(|| cluster.tails())
}

#[test]
fn stalled_disk_transfers_leadership() -> anyhow::Result<()> {
    /// Longer than half the election timeout, and shorter than all of it: nobody else would take over.
    const STALL: Duration = Duration::from_millis(2_400);
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let disk = SmallDisk::mount(dir.path(), 64)?;
    let mut cluster = cluster(
        3,
        dir.path(),
        &["--heartbeat-interval=100", "--election-timeout=4000"],
    )?;
    cluster.members[0].data = disk.path().join("m0");
    cluster.start_all()?;
    let urls = cluster.client_urls();
    eventually(SERVE, || {
        runtime.block_on(async {
            put(&urls[0], "serves", 10).await?;
            let target_id = status(&urls[0]).await?.header.context("no header")?.member_id;
            let now = leader(&cluster).await?;
            if now != 0 {
                let mut members = MaintenanceClient::new(connect(&urls[now]).await?);
                members.move_leader(pb::MoveLeaderRequest { target_id }).await?;
            }
            ensure!(leader(&cluster).await? == 0, "another leads");
            Ok(())
        })
    })
    .with_context(|| cluster.tails())?;
    let url = urls[0].clone();
    let written = runtime.spawn(async move {
        // Again and again, so that one of them meets the stall.
        while put(&url, "stalled", 10).await.is_ok() {}
    });
    disk.stall(STALL)?;
    eventually(SERVE, || {
        ensure!(runtime.block_on(leader(&cluster))? != 0, "it leads on");
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    written.abort();
    let text = cluster.members[0].log_text();
    ensure!(
        text.contains("the disk is slow; transferring leadership"),
        "{text}"
    );
    cluster.stop_all()
}

async fn get(url: &str, key: &str) -> Result<(), tonic::Status> {
    let request = pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };
    let connected = connect(url).await;
    let channel = connected.map_err(|error| tonic::Status::unknown(error.to_string()))?;
    KvClient::new(channel).range(request).await.map(drop)
}

/// A page of a member, whatever its status; an error when it does not come in time.
fn page(url: &str, path: &str) -> anyhow::Result<String> {
    let asking = ["--silent", "--show-error", "--max-time", "2"];
    programs::run(Command::new("curl").args(asking).arg(format!("{url}{path}")))
}

#[test]
fn member_with_a_full_disk_fails_reads_immediately() -> anyhow::Result<()> {
    const AT_ONCE: Duration = Duration::from_secs(2);
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let disk = SmallDisk::mount(dir.path(), 96)?;
    let mut cluster = cluster(3, dir.path(), &[])?;
    cluster.members[0].data = disk.path().join("m0");
    cluster.start_all()?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[0], "serves", 10))).with_context(|| cluster.tails())?;
    disk.fill(0)?;
    // Its log is full with one of the next writes of the others.
    eventually(SERVE, || {
        runtime.block_on(async { tokio::time::timeout(AT_ONCE, put(&urls[1], "more", 1 << 20)).await? })?;
        let health = page(&urls[0], "/health")?;
        ensure!(health.contains("RAFT NO LEADER"), "{health}");
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    let read = runtime.block_on(async { tokio::time::timeout(AT_ONCE, get(&urls[0], "serves")).await });
    let refused = read.context("a read hangs")?.err().context("it was answered")?;
    ensure!(refused.message() == "etcdserver: no leader", "{refused:?}");
    let ready = page(&urls[0], "/readyz")?;
    ensure!(
        ready.contains("[-]linearizable_read failed: etcdserver: no leader"),
        "{ready}"
    );
    disk.relieve()?;
    eventually(SERVE, || Ok(runtime.block_on(get(&urls[0], "more"))?)).with_context(|| cluster.tails())?;
    cluster.stop_all()
}

#[test]
fn detects_a_full_data_disk_with_a_separate_wal_dir() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let disk = SmallDisk::mount(dir.path(), 96)?;
    let log = format!("--wal-dir={}", dir.path().join("wal").display());
    let mut cluster = cluster(1, dir.path(), &[&log])?;
    cluster.members[0].data = disk.path().join("m0");
    cluster.start_all()?;
    let url = cluster.client_urls().remove(0);
    let write = || runtime.block_on(put(&url, "a", 10));
    eventually(SERVE, write).with_context(|| cluster.tails())?;
    disk.fill(4 << 20)?;
    eventually(SERVE, || {
        let refused = write().err().context("a write was taken")?.to_string();
        ensure!(refused.contains("database space exceeded"), "{refused}");
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    disk.relieve()?;
    eventually(SERVE, write).with_context(|| cluster.tails())?;
    cluster.stop_all()
}

#[test]
fn stopping_leader_transfers_leadership_and_writes_continue() -> anyhow::Result<()> {
    const ELECTION: Duration = Duration::from_secs(4);
    const WRITERS: usize = 8;
    /// Writes that show that everybody is at work.
    const SOME: i64 = 100;
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let timing = format!("--election-timeout={}", ELECTION.as_millis());
    let mut cluster = cluster(3, dir.path(), &["--heartbeat-interval=100", &timing])?;
    cluster.start_all()?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[0], "serves", 10))).with_context(|| cluster.tails())?;
    let old = runtime.block_on(leader(&cluster))?;
    let url = &urls[(old + 1) % 3];
    let ends = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..WRITERS)
        .map(|_| runtime.spawn(write_on(url.clone(), ends.clone())))
        .collect();
    let revision = || {
        anyhow::Ok(
            runtime
                .block_on(status(url))?
                .header
                .context("no header")?
                .revision,
        )
    };
    let work = |from: i64| {
        eventually(SERVE, || {
            let written = revision()? - from;
            ensure!(written > SOME, "only {written} writes");
            Ok(())
        })
    };
    work(revision()?)?;
    cluster.stop(old)?;
    work(revision()?)?;
    ends.store(true, Ordering::Relaxed);
    for writer in writers {
        let longest = runtime.block_on(writer)??;
        // Without a word from the old leader nobody is elected before that.
        ensure!(longest < ELECTION * 3 / 4, "a write took {longest:?}");
    }
    let text = cluster.members[old].log_text();
    ensure!(text.contains("transferred leadership"), "{text}");
    cluster.stop_all()
}

/// Writes again and again; how long the slowest write took.
async fn write_on(url: String, ends: Arc<AtomicBool>) -> anyhow::Result<Duration> {
    let mut kv = KvClient::new(connect(&url).await?);
    let mut longest = Duration::ZERO;
    while !ends.load(Ordering::Relaxed) {
        let began = Instant::now();
        let request = pb::PutRequest {
            key: "again".into(),
            ..Default::default()
        };
        kv.put(request).await?;
        longest = longest.max(began.elapsed());
    }
    Ok(longest)
}

/// Keeps a lease alive so many times.
async fn keep_alive(url: &str, id: i64, times: usize) -> anyhow::Result<()> {
    let asks = tokio_stream::iter((0..times).map(move |_| pb::LeaseKeepAliveRequest { id }));
    let mut leases = LeaseClient::new(connect(url).await?);
    let mut answers = leases.lease_keep_alive(asks).await?.into_inner();
    for time in 0..times {
        let answer = answers.message().await?.context("no answer")?;
        ensure!(answer.ttl > 0, "the lease has ended by the {time}th time");
    }
    Ok(())
}

#[test]
fn a_follower_keeps_leases_alive_while_another_is_down() -> anyhow::Result<()> {
    const TIMES: usize = 20;
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(3, dir.path(), &[])?;
    cluster.start_all()?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[0], "serves", 10))).with_context(|| cluster.tails())?;
    let leader = runtime.block_on(leader(&cluster))?;
    let url = &urls[(leader + 1) % 3];
    let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    runtime
        .block_on(async { anyhow::Ok(LeaseClient::new(connect(url).await?).lease_grant(grant).await?) })?;
    let term = runtime.block_on(status(url))?.raft_term;
    cluster.kill((leader + 2) % 3)?;
    runtime
        .block_on(keep_alive(url, 7, TIMES))
        .with_context(|| cluster.tails())?;
    let now = runtime.block_on(status(url))?.raft_term;
    ensure!(now == term, "the leader of term {term} was lost, it is {now}");
    Ok(())
}

/// Offers a snapshot as another member would, from where it is said to go on, up to a place. Where that was, and the answer if
/// all of it was sent.
async fn offer(
    address: &str,
    hello: &Hello,
    file: &[u8],
    upto: usize,
) -> anyhow::Result<(usize, Option<Welcome>)> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(MAGIC).await?;
    frame::write(&mut stream, hello).await?;
    let welcome: Welcome = frame::read(&mut stream, HELLO_BYTES_MAX).await?;
    ensure!(welcome.refused.is_empty(), "{welcome:?}");
    let from = usize::try_from(welcome.offset)?;
    stream.write_all(&file[from.min(upto)..upto]).await?;
    if upto < file.len() {
        return Ok((from, None));
    }
    Ok((from, Some(frame::read(&mut stream, HELLO_BYTES_MAX).await?)))
}

#[test]
fn resumes_snapshot_transfers_and_discards_corrupt_ones() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(1, dir.path(), &[])?;
    cluster.start_all()?;
    let url = cluster.members[0].client_url.clone();
    eventually(SERVE, || runtime.block_on(put(&url, "serves", 10)))?;
    let header = runtime.block_on(status(&url))?.header.context("no header")?;
    let path = dir.path().join("offered");
    snapshot::write(&RealDisk, &path, Seal::Sha256, |writer: &mut Writer| {
        writer.bucket(b"key")?;
        writer.put(b"a", &vec![7; 3 * SNAPSHOT_PIECE_BYTES])
    })?;
    let whole = std::fs::read(&path)?;
    let address = cluster.members[0]
        .peer_url
        .trim_start_matches("http://")
        .to_owned();
    for (index, damaged) in [(1_000, false), (2_000, true)] {
        // Of a term that is over: the member takes the file and leaves the message alone.
        let mut message = RaftMessage {
            term: 1,
            ..Default::default()
        };
        message.mut_snapshot().mut_metadata().index = index;
        let hello = Hello {
            purpose: Purpose::Snapshot as i32,
            cluster_id: header.cluster_id,
            from: 77,
            to: header.member_id,
            message: keelson_store_raft::encode(&message).into(),
            size: whole.len() as u64,
            ..Default::default()
        };
        let mut file = whole.clone();
        file[SNAPSHOT_PIECE_BYTES / 2] ^= u8::from(damaged);
        let broke_off = 2 * SNAPSHOT_PIECE_BYTES + 10;
        runtime.block_on(offer(&address, &hello, &file, broke_off))?;
        let kept = snapshot::path(&cluster.members[0].data.join("member/snap"), 0, index);
        // Whole pieces are kept.
        eventually(SERVE, || {
            let here = std::fs::metadata(snapshot::part(&kept))?.len();
            ensure!(here == 2 * SNAPSHOT_PIECE_BYTES as u64, "{here} bytes are here");
            Ok(())
        })?;
        let (from, answer) = runtime.block_on(offer(&address, &hello, &file, file.len()))?;
        ensure!(from == 2 * SNAPSHOT_PIECE_BYTES, "it goes on from {from}");
        let refused = answer.context("no answer")?.refused;
        ensure!(refused.contains("arrived damaged") == damaged, "{refused:?}");
        ensure!(kept.exists() != damaged, "{}", kept.display());
    }
    Ok(())
}

async fn add(url: &str, peer: &str, is_learner: bool) -> anyhow::Result<()> {
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![peer.to_owned()],
        is_learner,
    };
    ClusterClient::new(connect(url).await?)
        .member_add(request)
        .await?;
    Ok(())
}

#[test]
fn a_leader_whose_own_snapshot_is_damaged_writes_another() -> anyhow::Result<()> {
    const JOINS: &str = "--initial-cluster-state=existing";
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(3, dir.path(), &[])?;
    let [first, second, third] = [0, 1, 2].map(|place| cluster.members[place].peer_url.clone());
    cluster.start_with(0, &[&format!("--initial-cluster=m0={first}")])?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[0], "serves", 10))).with_context(|| cluster.tails())?;
    // One that is in the snapshot and has yet to start, and one that the snapshot is made for.
    runtime.block_on(add(&urls[0], &second, true))?;
    runtime.block_on(add(&urls[0], &third, false))?;
    cluster.start_with(2, &[JOINS])?;
    eventually(SERVE, || runtime.block_on(put(&urls[2], "joined", 10))).with_context(|| cluster.tails())?;
    let snapshots = snapshot::list(&RealDisk, &cluster.members[0].data.join("member/snap"))?;
    let path = &snapshots.first().context("no snapshot was made")?.path;
    let mut bytes = std::fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes)?;
    cluster.start_with(1, &[JOINS])?;
    eventually(SERVE, || {
        let [leader, learner] = [&urls[0], &urls[1]].map(|url| runtime.block_on(status(url)));
        let revisions = [leader?, learner?].map(|status| status.header.map(|header| header.revision));
        ensure!(revisions[0] == revisions[1], "{revisions:?}");
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    let text = cluster.members[0].log_text();
    ensure!(
        text.contains("the snapshot is damaged or missing; writing a new one"),
        "{text}"
    );
    cluster.stop_all()
}

#[test]
fn learner_limit_is_that_of_the_contacted_member() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(3, dir.path(), &[])?;
    cluster.start_with(0, &["--max-learners=2"])?;
    cluster.start(1)?;
    cluster.start(2)?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[0], "serves", 10))).with_context(|| cluster.tails())?;
    for (place, port, is_added) in [
        (0, 1, true),
        (1, 2, false),
        (0, 2, true),
        (2, 3, false),
        (0, 3, false),
    ] {
        let added = runtime.block_on(add(&urls[place], &format!("http://127.0.0.1:{port}"), true));
        match added {
            Err(error) if !is_added => {
                ensure!(
                    error.to_string().contains("too many learner members"),
                    "{error:#}"
                );
            }
            added => ensure!(is_added && added.is_ok(), "m{place}, {port}: {added:?}"),
        }
    }
    // The others have followed, whatever they would have said themselves.
    for url in &urls {
        let list = pb::MemberListRequest { linearizable: true };
        let members = runtime.block_on(async {
            let mut client = ClusterClient::new(connect(url).await?);
            anyhow::Ok(client.member_list(list).await?.into_inner().members)
        })?;
        ensure!(members.len() == 5, "{members:?}");
    }
    cluster.stop_all()
}

/// Gives a stopped member another value for a key, as no checksum notices: what its log has beyond its state is applied to
/// that, and the put of the key with the other value.
fn alter(data: &Path, key: &str) -> anyhow::Result<()> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let wal = wal::recover(disk, &Layout::new(data).wal)?.wal;
    let mut state = open_state(data)?;
    let mut backend = Backend::new(state.engine().clone())?;
    let mut altered = 0;
    for (index, entry) in wal.read(state.applied().0 + 1, wal.last_index() + 1, u64::MAX)? {
        let entry: Entry = keelson_store_raft::decode(&entry)?;
        if entry.data.is_empty() {
            state.advance(index, entry.term);
            continue;
        }
        let mut command = keelson_store_mvcc::Command::decode(entry.data.into())?;
        if let Some(Op::Put(put)) = &mut command.op
            && put.key == key
        {
            put.value = "altered".into();
            altered += 1;
        }
        // What was refused is refused again.
        let _ = state.apply(index, entry.term, command)?;
    }
    ensure!(altered == 1, "{key} is {altered} times in the log");
    state.flush_all(&mut backend)?;
    Ok(backend.sync()?)
}

#[test]
fn detects_a_diverged_member_at_startup_and_periodically() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(3, dir.path(), &["--corrupt-check-time=500ms"])?;
    cluster.start_all()?;
    let urls = cluster.client_urls();
    eventually(SERVE, || runtime.block_on(put(&urls[2], "serves", 10))).with_context(|| cluster.tails())?;
    // Its state is written when it stops, and what comes after that is in its log alone.
    cluster.stop(2)?;
    cluster.start(2)?;
    eventually(SERVE, || runtime.block_on(put(&urls[2], "altered", 10))).with_context(|| cluster.tails())?;
    let id = runtime
        .block_on(status(&urls[2]))?
        .header
        .context("no header")?
        .member_id;
    cluster.kill(2)?;
    alter(&cluster.members[2].data, "altered")?;
    for flag in [
        "--experimental-initial-corrupt-check=true",
        "--feature-gates=InitialCorruptCheck=true",
    ] {
        cluster.start_with(2, &[flag])?;
        let ended = cluster.members[2].wait(SERVE)?.context("it serves")?;
        let text = cluster.members[2].log_text();
        let found = format!("member {id:x} found data inconsistency with peers");
        ensure!(!ended.success() && text.contains(&found), "{flag}: {text}");
        std::fs::remove_file(&cluster.members[2].log)?;
    }
    runtime.block_on(put(&urls[0], "until then all is well", 10))?;
    cluster.start(2)?;
    eventually(SERVE, || {
        let refused = runtime
            .block_on(put(&urls[0], "a", 10))
            .err()
            .context("it was taken")?;
        ensure!(
            refused.to_string().contains("etcdserver: corrupt cluster"),
            "{refused:#}"
        );
        Ok(())
    })
    .with_context(|| cluster.tails())?;
    let alarms = runtime.block_on(status(&urls[1]))?.errors;
    ensure!(alarms.iter().any(|alarm| alarm.contains("CORRUPT")), "{alarms:?}");
    cluster.stop_all()
}

const CHURN_KEYS: usize = 100;
const CHURN_VALUE_BYTES: usize = 10 << 10;

/// Overwrites the same keys in each round and compacts the history. Returns the engine's size at the end.
async fn churn(url: &str, rounds: usize) -> anyhow::Result<usize> {
    let mut kv = KvClient::new(connect(url).await?);
    for round in 0..rounds {
        let put = |key: usize| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key: format!("{key}").into(),
                value: vec![round as u8; CHURN_VALUE_BYTES].into(),
                ..Default::default()
            })),
        };
        let txn = pb::TxnRequest {
            success: (0..CHURN_KEYS).map(put).collect(),
            ..Default::default()
        };
        let header = kv.txn(txn).await?.into_inner().header.context("no header")?;
        let compaction = pb::CompactionRequest {
            revision: header.revision,
            physical: true,
        };
        kv.compact(compaction).await?;
    }
    Ok(status(url).await?.db_size.try_into()?)
}

#[test]
fn space_is_used_again_while_the_member_serves() -> anyhow::Result<()> {
    let (dir, runtime) = (tempfile::tempdir()?, Runtime::new()?);
    let mut cluster = cluster(1, dir.path(), &[])?;
    cluster.start_all()?;
    let url = cluster.members[0].client_url.clone();
    eventually(SERVE, || runtime.block_on(put(&url, "serves", 10)))?;
    // sled's file varies between 5 and 10 MB here, so a leak of 5% needs many rounds to stand out.
    let rounds = 150;
    let before = runtime.block_on(churn(&url, 30))?;
    let after = runtime.block_on(churn(&url, rounds))?;
    let written = rounds * CHURN_KEYS * CHURN_VALUE_BYTES;
    ensure!(after < before + written / 20, "{before} bytes, then {after}");
    cluster.stop_all()
}
