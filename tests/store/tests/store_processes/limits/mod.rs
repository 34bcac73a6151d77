//! Behaviour at each of the store's limits: requests are rejected with etcd's text or delayed, a metric counts them,
//! and service resumes below the limit. A stalled watcher does not delay writers.
//!
//! `table` checks that every limit has a metric and a test; `readers` covers slow readers, and `wire` raw connections.

mod readers;
mod table;
mod wire;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::cluster_client::ClusterClient;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use keelson_proto::etcd::etcdserverpb::watch_client::WatchClient;
use keelson_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use keelson_store_mvcc::limits::{LEARNERS_MAX, LEASE_TTL_S_MAX};
use keelson_store_tests::cluster::{Cluster, Plan, eventually};
use keelson_store_tests::programs;
use kube_store::limits::{
    FILES_RESERVED, READS_WAITING_MAX, REQUEST_BYTES_MAX, REQUEST_OVERHEAD_BYTES_MAX, REQUESTS_WAITING_MAX,
    STREAMS_PER_CONNECTION_MAX, TXN_OPS_MAX, WATCH_QUEUE_EVENTS_MAX, WATCHERS_PER_STREAM_MAX,
};
use nix::sys::signal::Signal;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

/// Files a member may open where connections are counted.
const FILES: usize = 1_000;
const SERVE: Duration = Duration::from_secs(30);
/// How long something that is held back is waited for before that is believed.
const HELD: Duration = Duration::from_millis(500);
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(60);
/// Requests beyond a limit.
const BEYOND: usize = 500;

/// Bytes of each value that is watched: all together less than the engine may be behind, so that their writer waits for
/// nothing else.
const WATCHED_BYTES: usize = 2 << 10;
/// Events of one transaction of the writer that is watched.
const EVENTS_PER_TXN: usize = 16;

struct World {
    runtime: tokio::runtime::Runtime,
    cluster: Cluster,
    _dir: tempfile::TempDir,
}

fn world(members: usize) -> anyhow::Result<World> {
    start(members, programs::kube_store()?)
}

fn start(members: usize, program: PathBuf) -> anyhow::Result<World> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::new(Plan {
        program,
        members,
        dir: dir.path(),
        network: None,
        tls: None,
        flags: Vec::new(),
    })?;
    cluster.start_all()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let world = World {
        runtime,
        cluster,
        _dir: dir,
    };
    eventually(SERVE, || world.runtime.block_on(put(&world.url(), "serves", 1)))
        .with_context(|| world.cluster.tails())?;
    Ok(world)
}

impl World {
    fn url(&self) -> String {
        self.cluster.members[0].client_url.clone()
    }

    fn address(&self) -> String {
        self.url().trim_start_matches("http://").to_owned()
    }

    /// The value of a metric, over a connection of its own.
    fn metric(&self, name: &str) -> anyhow::Result<f64> {
        metric(&mut TcpStream::connect(self.address())?, name)
    }

    /// How much was refused at a limit.
    fn refused(&self, limit: &str) -> anyhow::Result<f64> {
        self.metric(&format!("kube_store_requests_refused_total{{limit=\"{limit}\"}}"))
    }

    /// How often something waited at a limit.
    fn held(&self, limit: &str) -> anyhow::Result<f64> {
        self.metric(&format!("kube_store_held_back_total{{limit=\"{limit}\"}}"))
    }
}

fn metric(stream: &mut TcpStream, name: &str) -> anyhow::Result<f64> {
    let text = get(stream, "/metrics")?;
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.with_context(|| format!("no metric {name}"))?;
    Ok(value.trim().parse()?)
}

/// One HTTP/1.1 request on a connection that stays open.
fn get(stream: &mut TcpStream, path: &str) -> anyhow::Result<String> {
    write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n")?;
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    let head = String::from_utf8_lossy(&head).to_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.context("no length")?.trim().parse()?];
    stream.read_exact(&mut body)?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// Without keep-alive: a member at its limits may take its time.
async fn connect(url: &str) -> anyhow::Result<Channel> {
    Ok(Endpoint::from_shared(url.to_owned())?.connect().await?)
}

async fn put(url: &str, key: &str, bytes: usize) -> anyhow::Result<()> {
    KvClient::new(connect(url).await?)
        .put(request(key, bytes))
        .await?;
    Ok(())
}

fn request(key: &str, bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: vec![b'v'; bytes].into(),
        ..Default::default()
    }
}

/// A transaction that puts all keys.
fn txn(keys: impl Iterator<Item = String>, bytes: usize) -> pb::TxnRequest {
    let op = |key: String| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(request(&key, bytes))),
    };
    pb::TxnRequest {
        success: keys.map(op).collect(),
        ..Default::default()
    }
}

fn create(key: &str) -> pb::WatchRequest {
    pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: vec![0].into(),
            ..Default::default()
        })),
    }
}

type Requests = mpsc::Sender<pb::WatchRequest>;

async fn watch(channel: &Channel) -> Result<(Requests, Streaming<pb::WatchResponse>), Status> {
    let (requests, receiver) = mpsc::channel(16);
    let responses = WatchClient::new(channel.clone())
        .watch(ReceiverStream::new(receiver))
        .await?;
    Ok((requests, responses.into_inner()))
}

#[test]
fn limits_request_and_transaction_size() -> anyhow::Result<()> {
    let world = world(1)?;
    let url = world.url();
    world.runtime.block_on(async {
        let mut kv = KvClient::new(connect(&url).await?);
        kv.put(request("fits", REQUEST_BYTES_MAX - 512)).await?;
        let refused = kv.put(request("big", REQUEST_BYTES_MAX + 1)).await.unwrap_err();
        ensure!(
            (refused.code(), refused.message())
                == (Code::InvalidArgument, "etcdserver: request is too large"),
            "{refused:?}"
        );
        let keys = |count: usize| (0..count).map(|number| format!("t{number}"));
        kv.txn(txn(keys(TXN_OPS_MAX), 1)).await?;
        let refused = kv.txn(txn(keys(TXN_OPS_MAX + 1), 1)).await.unwrap_err();
        ensure!(
            refused.message() == "etcdserver: too many operations in txn request",
            "{refused:?}"
        );
        // So long that its end is not waited for.
        let most = REQUEST_BYTES_MAX + REQUEST_OVERHEAD_BYTES_MAX;
        let refused = kv.put(request("huge", most)).await.unwrap_err();
        ensure!(
            refused.code() == Code::ResourceExhausted
                && refused
                    .message()
                    .starts_with("grpc: received message larger than max"),
            "{refused:?}"
        );
        kv.put(request("after", 1)).await?;
        Ok(())
    })?;
    for limit in ["request_bytes", "txn_ops", "message_bytes"] {
        ensure!(world.refused(limit)? == 1.0, "{limit}");
    }
    Ok(())
}

#[test]
fn limits_lease_ttl_and_learner_count() -> anyhow::Result<()> {
    let world = world(1)?;
    let url = world.url();
    world.runtime.block_on(async {
        let channel = connect(&url).await?;
        let mut leases = LeaseClient::new(channel.clone());
        let grant = |ttl| pb::LeaseGrantRequest { ttl, id: 0 };
        leases.lease_grant(grant(LEASE_TTL_S_MAX)).await?;
        let refused = leases.lease_grant(grant(LEASE_TTL_S_MAX + 1)).await.unwrap_err();
        ensure!(
            refused.message() == "etcdserver: too large lease TTL",
            "{refused:?}"
        );
        let mut members = ClusterClient::new(channel);
        let add = |port| pb::MemberAddRequest {
            peer_ur_ls: vec![format!("http://127.0.0.1:{port}")],
            is_learner: true,
        };
        for port in 1..=u16::try_from(LEARNERS_MAX)? {
            members.member_add(add(port)).await?;
        }
        let refused = members.member_add(add(99)).await.unwrap_err();
        let text = "etcdserver: too many learner members in cluster";
        ensure!(refused.message() == text, "{refused:?}");
        Ok(())
    })?;
    for limit in ["lease_ttl", "learners"] {
        ensure!(world.refused(limit)? == 1.0, "{limit}");
    }
    Ok(())
}

fn one_key() -> pb::RangeRequest {
    pb::RangeRequest {
        key: "serves".into(),
        ..Default::default()
    }
}

type Asked = tokio::task::JoinSet<Result<(), Status>>;

/// Waits until as many of these requests were refused as are beyond the limit; the others wait for a majority.
async fn refuses(mut asked: Asked) -> anyhow::Result<()> {
    for _ in 0..BEYOND {
        let answered = tokio::time::timeout(ANSWER, asked.join_next()).await?;
        let answered = answered.context("nothing was asked")??;
        let refused = answered.err().context("answered without a majority")?;
        ensure!(
            (refused.code(), refused.message()) == (Code::ResourceExhausted, "etcdserver: too many requests"),
            "{refused:?}"
        );
    }
    Ok(())
}

#[test]
fn limits_pending_requests() -> anyhow::Result<()> {
    let mut world = world(3)?;
    // A request may wait for two of these and some seconds: for longer than it takes to ask so often, however slowly.
    world.cluster.stop(0)?;
    world.cluster.start_with(0, &["--election-timeout=30000"])?;
    let url = world.url();
    // A put that is lost in a leader change would wait for that whole time, so each attempt has its own limit.
    let attempt = || async { tokio::time::timeout(SERVE / 3, put(&url, "serves", 1)).await? };
    let serves = || eventually(ANSWER, || world.runtime.block_on(attempt()));
    serves().with_context(|| world.cluster.tails())?;
    for place in [1, 2] {
        world.cluster.signal(place, Signal::SIGSTOP)?;
    }
    world.runtime.block_on(async {
        let mut writes = Asked::new();
        let kv = KvClient::new(connect(&url).await?);
        for number in 0..REQUESTS_WAITING_MAX + BEYOND {
            let mut kv = kv.clone();
            writes.spawn(async move { kv.put(request(&format!("w{number}"), 1)).await.map(drop) });
        }
        refuses(writes).await.context("writes")?;
        let mut reads = Asked::new();
        let mut left = READS_WAITING_MAX + BEYOND;
        while left > 0 {
            let kv = KvClient::new(connect(&url).await?);
            let here = left.min(STREAMS_PER_CONNECTION_MAX as usize);
            for _ in 0..here {
                let mut kv = kv.clone();
                reads.spawn(async move { kv.range(one_key()).await.map(drop) });
            }
            left -= here;
        }
        refuses(reads).await.context("reads")
    })?;
    for limit in ["requests_waiting", "reads_waiting"] {
        let counted = world.refused(limit)?;
        ensure!(counted >= BEYOND as f64, "{limit}: {counted}");
    }
    for place in [1, 2] {
        world.cluster.signal(place, Signal::SIGCONT)?;
    }
    serves()
}

#[test]
fn limits_client_connections() -> anyhow::Result<()> {
    // With few files to open, so that a test can fill them.
    let scripts = tempfile::tempdir()?;
    let script = scripts.path().join("few-files");
    let text = format!(
        "#!/bin/sh\nulimit -n {FILES}\nexec {} \"$@\"\n",
        programs::kube_store()?.display()
    );
    std::fs::write(&script, text)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    let world = start(1, script)?;
    let most = FILES - FILES_RESERVED;
    ensure!(world.metric("kube_store_client_connections_max ")? == most as f64);
    let mut first = TcpStream::connect(world.address())?;
    eventually(ANSWER, || {
        let open = metric(&mut first, "etcd_network_client_connections ")?;
        ensure!(open == 1.0, "{open}");
        Ok(())
    })?;
    // Silent connections displace only each other.
    let connect = || TcpStream::connect(world.address());
    let silent: Vec<TcpStream> = (0..most).map(|_| connect()).collect::<Result<_, _>>()?;
    get(&mut connect()?, "/livez")?;
    drop(silent);
    eventually(ANSWER, || {
        let open = metric(&mut first, "etcd_network_client_connections ")?;
        ensure!(open == 1.0, "{open}");
        Ok(())
    })?;
    let mut clients = Vec::new();
    for _ in 1..most {
        let mut client = connect()?;
        get(&mut client, "/livez")?;
        clients.push(client);
    }
    // One more is refused until another ends; those that are in go on.
    let mut late = connect()?;
    late.set_read_timeout(Some(HELD))?;
    ensure!(get(&mut late, "/livez").is_err(), "served beyond the limit");
    ensure!(metric(&mut first, "etcd_network_client_connections ")? == most as f64);
    drop(clients);
    eventually(ANSWER, || get(&mut connect()?, "/livez"))?;
    ensure!(world.held("connections")? >= 1.0);
    Ok(())
}

#[test]
fn limits_streams_per_connection() -> anyhow::Result<()> {
    let world = world(1)?;
    let url = world.url();
    world.runtime.block_on(async {
        let channel = connect(&url).await?;
        let mut open = Vec::new();
        // Many at a time: each waits for its headers.
        let mut opening = tokio::task::JoinSet::new();
        for _ in 0..STREAMS_PER_CONNECTION_MAX {
            let channel = channel.clone();
            opening.spawn(async move { watch(&channel).await });
        }
        while let Some(opened) = tokio::time::timeout(ANSWER, opening.join_next()).await? {
            open.push(opened??);
        }
        let one_more = tokio::time::timeout(HELD, watch(&channel)).await;
        ensure!(one_more.is_err(), "served beyond the limit");
        open.pop();
        tokio::time::timeout(ANSWER, watch(&channel)).await??;
        anyhow::Ok(())
    })?;
    // The client waits by itself: it was told how many it may have.
    ensure!(world.held("streams")? >= 1.0 && world.refused("streams")? == 0.0);
    Ok(())
}

#[test]
fn limits_watchers_per_stream() -> anyhow::Result<()> {
    let world = world(1)?;
    let url = world.url();
    world.runtime.block_on(async {
        let (requests, mut responses) = watch(&connect(&url).await?).await?;
        let sending = tokio::spawn(async move {
            for _ in 0..=WATCHERS_PER_STREAM_MAX {
                if requests.send(create("one")).await.is_err() {
                    return;
                }
            }
            // The stream stays open until its answers have been read.
            requests.closed().await;
        });
        for _ in 0..WATCHERS_PER_STREAM_MAX {
            let response = tokio::time::timeout(ANSWER, responses.message()).await??;
            let response = response.context("the stream ended")?;
            ensure!(response.created && !response.canceled, "{response:?}");
        }
        let last = tokio::time::timeout(ANSWER, responses.message()).await??;
        let last = last.context("the stream ended")?;
        ensure!(
            last.canceled && last.watch_id == -1 && last.cancel_reason.contains("too many watchers"),
            "{last:?}"
        );
        sending.abort();
        Ok(())
    })?;
    let refused = world.refused("watchers")?;
    ensure!(refused == 1.0, "{refused}");
    eventually(SERVE, || {
        let left = world.metric("etcd_debugging_mvcc_watcher_total ")?;
        ensure!(left == 0.0, "{left} watchers are left");
        Ok(())
    })
}

/// The middle one: what else the machine does now and then does not change it.
fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

#[test]
fn a_watcher_that_does_not_read_costs_a_writer_nothing_and_misses_nothing() -> anyhow::Result<()> {
    // Written to in turn, so that the machine is as busy for one as for the other.
    let [alone, world] = [world(1)?, world(1)?];
    let puts = 3 * WATCH_QUEUE_EVENTS_MAX;
    world.runtime.block_on(async {
        let mut streams = Vec::new();
        for _ in 0..10 {
            let (requests, mut responses) = watch(&connect(&world.url()).await?).await?;
            requests.send(create("slow/")).await?;
            ensure!(
                responses
                    .message()
                    .await?
                    .is_some_and(|response| response.created)
            );
            streams.push((requests, responses));
        }
        let mut writers = Vec::new();
        for url in [alone.url(), world.url()] {
            writers.push((KvClient::new(connect(&url).await?), Vec::new()));
        }
        for first in (0..puts).step_by(EVENTS_PER_TXN) {
            for (kv, times) in &mut writers {
                let keys = (first..first + EVENTS_PER_TXN).map(|number| format!("slow/{number}"));
                let request = txn(keys, WATCHED_BYTES);
                let began = Instant::now();
                kv.txn(request).await?;
                times.push(began.elapsed());
            }
        }
        // Ten queues are full for most of it.
        let medians: Vec<Duration> = writers.into_iter().map(|(_, times)| median(times)).collect();
        println!("a transaction alone and beside full queues: {medians:?}");
        ensure!(
            medians[1] < medians[0] * 2 + Duration::from_millis(5),
            "alone, and watched: {medians:?}"
        );
        for (_requests, mut responses) in streams {
            let mut next = 0;
            while next < puts {
                let response = tokio::time::timeout(ANSWER, responses.message()).await??;
                for event in response.context("the stream ended")?.events {
                    let key = event.kv.unwrap_or_default().key;
                    ensure!(key == format!("slow/{next}"), "{key:?} came when {next} was due");
                    next += 1;
                }
            }
        }
        Ok(())
    })?;
    ensure!(world.held("watch_queue")? > 0.0, "no queue was full");
    eventually(SERVE, || {
        let behind = world.metric("etcd_debugging_mvcc_slow_watcher_total ")?;
        ensure!(behind == 0.0, "{behind} watchers are behind");
        Ok(())
    })
}
