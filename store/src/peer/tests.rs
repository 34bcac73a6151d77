//! Tests of peer streams over real connections, without a Raft thread.

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::Receiver;

use keelson_base::Shutdown;
use keelson_store_disk::memory_engine::MemoryEngine;
use keelson_store_disk::snapshot::{self, Seal};
use keelson_store_disk::{RealDisk, bbolt};
use keelson_store_mvcc::Mvcc;
use keelson_store_mvcc::command::{MemberChange, MemberChangeKind};
use keelson_store_raft::MessageType;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::frame::{Ask, AskKind, Frame, MAGIC};
use super::*;
use crate::limits::{HELLO_BYTES_MAX, PEER_ASKS_MAX, PEER_FRAME_BYTES_MAX, SNAPSHOT_PIECE_BYTES};

const CLUSTER: u64 = 1;
/// How long a test waits for what must come.
const TIMEOUT: Duration = Duration::from_secs(30);

/// One member's streams.
struct End {
    peers: Peers,
    shared: Arc<Shared>,
    inputs: Receiver<Input>,
    address: String,
    dir: tempfile::TempDir,
}

impl End {
    /// Does not wait for anything, so that no task of the peers runs before its test does.
    fn new(id: u64, known: &[pb::Member]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let state = Mvcc::open(Arc::new(MemoryEngine::default())).unwrap();
        let shared = Arc::new(Shared::new(state, CLUSTER, id, &Default::default()));
        let (inputs, received) = std::sync::mpsc::channel();
        let identity = Identity {
            cluster_id: CLUSTER,
            member_id: id,
        };
        let peers = Peers::new(
            identity,
            Dialer::new(None, Default::default()),
            inputs,
            shared.clone(),
            dir.path().to_owned(),
            TIMEOUT,
            known,
        );
        let (listener, address) = listen();
        tokio::spawn(serve(listener, None, peers.clone(), Shutdown::default()));
        Self {
            peers,
            shared,
            inputs: received,
            address,
            dir,
        }
    }

    /// The next thing the member's thread is given.
    async fn next(&self) -> Input {
        let mut next = None;
        until(|| {
            next = self.inputs.try_recv().ok();
            next.is_some()
        })
        .await;
        next.unwrap()
    }

    /// Connects as member 2.
    async fn welcome(&self, hello: Hello) -> (TcpStream, Welcome) {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        let hello = Hello {
            cluster_id: CLUSTER,
            from: 2,
            to: self.shared.member_id,
            ..hello
        };
        stream.write_all(MAGIC).await.unwrap();
        frame::write(&mut stream, &hello).await.unwrap();
        let welcome = frame::read(&mut stream, HELLO_BYTES_MAX).await.unwrap();
        (stream, welcome)
    }

    /// Offers a snapshot as the leader of a term.
    async fn offer(&self, term: u64, size: u64) -> (TcpStream, Welcome) {
        let hello = Hello {
            purpose: Purpose::Snapshot as i32,
            message: keelson_store_raft::encode(&offered(self.shared.member_id, term)).into(),
            size,
            ..Default::default()
        };
        self.welcome(hello).await
    }

    /// Where the offered snapshot is.
    fn path(&self) -> PathBuf {
        snapshot::path(self.dir.path(), SNAPSHOT.0, SNAPSHOT.1)
    }

    /// Writes it; its content.
    fn write_snapshot(&self) -> Vec<u8> {
        let fill = |writer: &mut bbolt::Writer| {
            writer.bucket(b"key")?;
            writer.put(b"a", &vec![7; 3 * SNAPSHOT_PIECE_BYTES])
        };
        snapshot::write(&RealDisk, &self.path(), Seal::Crc32, fill).unwrap();
        std::fs::read(self.path()).unwrap()
    }
}

/// Term and index of the snapshot that is offered.
const SNAPSHOT: (u64, u64) = (3, 1_000);

fn offered(to: u64, term: u64) -> Message {
    let mut message = Message {
        to,
        term,
        ..Default::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.term, metadata.index) = SNAPSHOT;
    message
}

fn listen() -> (TcpListener, String) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (TcpListener::from_std(listener).unwrap(), address)
}

fn member(id: u64, address: &str) -> pb::Member {
    pb::Member {
        id,
        peer_ur_ls: vec![format!("http://{address}")],
        ..Default::default()
    }
}

fn part_bytes(path: &std::path::Path) -> u64 {
    std::fs::metadata(path).map_or(0, |meta| meta.len())
}

async fn until(mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.unwrap();
}

/// Nobody reads what is sent: the peer's task does not run before this test waits for something.
#[tokio::test]
async fn bounds_the_peer_queue_and_reports_drops_to_raft() {
    const BEYOND: usize = 10;
    let end = End::new(1, &[member(2, "127.0.0.1:1")]);
    let message = Message {
        to: 2,
        ..Default::default()
    };
    end.peers.send(vec![message; PEER_QUEUE_MESSAGES_MAX + BEYOND]);
    assert_eq!(end.shared.metrics.sent_failures_to(2).get(), BEYOND as u64);
    let received: Vec<Input> = end.inputs.try_iter().collect();
    assert_eq!(received.len(), BEYOND);
    assert!(
        received
            .iter()
            .all(|input| matches!(input, Input::Unreachable(2)))
    );
    let asked = end.peers.ask(2, Ask::lease(AskKind::LeaseRenew, 1)).await;
    assert!(matches!(asked, Err(ApiError::Unhealthy)), "{asked:?}");
}

#[tokio::test]
async fn bounds_the_bytes_of_the_peer_queue() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let end = End::new(1, &[member(2, &silent.local_addr().unwrap().to_string())]);
    let message = |bytes| {
        let entry = keelson_store_raft::Entry {
            data: vec![0; bytes],
            ..Default::default()
        };
        Message {
            to: 2,
            entries: vec![entry],
            ..Default::default()
        }
    };
    end.peers.send(Vec::from_iter((0..258).map(|_| message(1 << 20))));
    end.peers.send(vec![message(0)]);
    assert_eq!(end.shared.metrics.sent_failures_to(2).get(), 2);
}

/// The answer to a keep-alive waits for a message that comes after it.
#[tokio::test]
async fn peer_requests_are_bounded_and_do_not_delay_messages() {
    const BEYOND: usize = 10;
    let end = End::new(1, &[]);
    let (mut stream, _) = end.welcome(Hello::default()).await;
    let asks = (0..PEER_ASKS_MAX + BEYOND).map(|id| Ask {
        id: id as u64,
        ..Ask::lease(AskKind::LeaseRenew, 7)
    });
    let asks = Frame {
        asks: asks.collect(),
        ..Default::default()
    };
    frame::write(&mut stream, &asks).await.unwrap();
    let message = Frame {
        raft: vec![keelson_store_raft::encode(&Message::default()).into()],
        ..Default::default()
    };
    frame::write(&mut stream, &message).await.unwrap();
    let (mut waiting, mut messages) = (Vec::new(), 0);
    while waiting.len() < PEER_ASKS_MAX || messages == 0 {
        match end.next().await {
            Input::LeaseRenew(7, answer) => waiting.push(answer),
            Input::Messages(_) => messages += 1,
            _ => panic!("nothing else was sent"),
        }
    }
    let refused = end.shared.metrics.refused_at("peer_asks");
    assert_eq!(refused.get(), BEYOND as u64);
    for answer in waiting {
        answer.send(Ok(Some(5))).unwrap();
    }
    let mut received = Vec::new();
    while received.len() < PEER_ASKS_MAX {
        let frame: Frame = frame::read(&mut stream, PEER_FRAME_BYTES_MAX).await.unwrap();
        received.extend(frame.told);
    }
    assert!(
        received
            .iter()
            .all(|received| received.known && received.seconds == 5)
    );
}

#[tokio::test]
async fn closes_a_removed_members_stream_with_the_reason() {
    let end = End::new(1, &[]);
    let (mut stream, welcome) = end.welcome(Hello::default()).await;
    assert_eq!(welcome.refused, "");
    let change = |kind: MemberChangeKind| MemberChange {
        kind: kind as i32,
        member: Some(member(2, "127.0.0.1:1")),
        ..Default::default()
    };
    for (index, kind) in [(1, MemberChangeKind::Add), (2, MemberChangeKind::Remove)] {
        let mut state = end.shared.state.write();
        state.apply_member_change(index, 1, Some(change(kind)), Default::default());
    }
    end.shared.members.send_replace(Vec::new());
    let ended = tokio::time::timeout(TIMEOUT, stream.read_u8()).await.unwrap();
    assert!(ended.is_err());
    let (_, welcome) = end.welcome(Hello::default()).await;
    assert!(welcome.refused.contains(server::REMOVED), "{}", welcome.refused);
}

#[tokio::test]
async fn member_with_a_leader_ignores_a_removal_notice() {
    let end = End::new(1, &[]);
    let inner = &end.peers.inner;
    assert!(inner.believes_removal(), "it has just started");
    // After the second an election may be under way.
    for leader in [3, 0] {
        end.shared.leader.send_replace(leader);
        until(|| inner.led.lock().0 == leader).await;
        assert!(!inner.believes_removal(), "the leader is {leader}");
    }
    let [election, long] = [1, 10].map(Duration::from_secs);
    for (leader, changed, expected) in [
        (0, None, false),
        (0, Some(election), true),
        (0, Some(long), false),
        (3, Some(long), true),
    ] {
        let found = is_led(leader, changed, election);
        assert_eq!(found, expected, "leader {leader}, changed {changed:?} ago");
    }
}

/// A way to a member that breaks once: where a connection has brought so many bytes, when the member has kept so many of them.
struct Way {
    to: String,
    part: PathBuf,
    bytes: usize,
    kept: u64,
    is_broken: AtomicBool,
    /// Bytes brought after that.
    rest: AtomicUsize,
}

impl Way {
    async fn carry(&self, mut from: TcpStream) -> std::io::Result<()> {
        let mut to = TcpStream::connect(&self.to).await?;
        let ((mut reads, mut answers), (mut received, mut writes)) = (from.split(), to.split());
        let forth = async {
            let (mut buffer, mut total) = (vec![0; 10_000], 0);
            loop {
                let read = reads.read(&mut buffer).await?;
                if read == 0 {
                    return Ok(());
                }
                let is_broken = self.is_broken.load(Ordering::Relaxed);
                if is_broken {
                    self.rest.fetch_add(read, Ordering::Relaxed);
                }
                writes.write_all(&buffer[..read]).await?;
                total += read;
                if !is_broken && total >= self.bytes {
                    until(|| part_bytes(&self.part) == self.kept).await;
                    self.is_broken.store(true, Ordering::Relaxed);
                    return Ok(());
                }
            }
        };
        tokio::select! {
            ended = forth => ended,
            ended = tokio::io::copy(&mut received, &mut answers) => ended.map(drop),
        }
    }
}

#[tokio::test]
async fn resumes_an_interrupted_snapshot_transfer() {
    const KEPT: usize = 2 * SNAPSHOT_PIECE_BYTES;
    let (listener, address) = listen();
    let [leader, follower] = [End::new(1, &[member(2, &address)]), End::new(2, &[])];
    let whole = leader.write_snapshot();
    let way = Arc::new(Way {
        to: follower.address.clone(),
        part: snapshot::part(&follower.path()),
        bytes: KEPT + SNAPSHOT_PIECE_BYTES / 2,
        kept: KEPT as u64,
        is_broken: AtomicBool::new(false),
        rest: AtomicUsize::new(0),
    });
    let ways = way.clone();
    tokio::spawn(async move {
        while let Ok((from, _)) = listener.accept().await {
            let way = ways.clone();
            tokio::spawn(async move { way.carry(from).await });
        }
    });
    leader.peers.send(vec![offered(2, 5)]);
    assert!(matches!(follower.next().await, Input::Message(message) if message.term == 5));
    assert_eq!(std::fs::read(follower.path()).unwrap(), whole);
    // Hellos and what else is said are much shorter than a piece.
    let rest = way.rest.load(Ordering::Relaxed);
    let expected = whole.len() - KEPT..whole.len() - KEPT / 2;
    assert!(expected.contains(&rest), "{rest} bytes came after the break");
    while !matches!(leader.next().await, Input::SnapshotSent(2, true)) {}
}

#[tokio::test]
async fn a_snapshot_that_is_sent_again_ends_its_first_transfer() {
    let follower = End::new(2, &[]);
    let leader = End::new(1, &[member(2, &follower.address)]);
    let whole = leader.write_snapshot();
    let (mut first, welcome) = follower.offer(5, whole.len() as u64).await;
    assert_eq!((welcome.refused.as_str(), welcome.offset), ("", 0));
    let half = SNAPSHOT_PIECE_BYTES + 10;
    first.write_all(&whole[..half]).await.unwrap();
    until(|| part_bytes(&snapshot::part(&follower.path())) == SNAPSHOT_PIECE_BYTES as u64).await;
    // Raft asks twice: the first of these is given up by its sender.
    leader.peers.send(vec![offered(2, 6), offered(2, 6)]);
    assert!(matches!(follower.next().await, Input::Message(message) if message.term == 6));
    let ended = tokio::time::timeout(TIMEOUT, first.read_u8()).await.unwrap();
    assert!(ended.is_err());
    assert_eq!(std::fs::read(follower.path()).unwrap(), whole);
    let (_, welcome) = follower.offer(5, whole.len() as u64).await;
    assert!(welcome.refused.contains("newer leader"), "{}", welcome.refused);
    while !matches!(leader.next().await, Input::SnapshotSent(2, true)) {}
    let received = leader.inputs.try_iter();
    assert_eq!(
        received
            .filter(|input| matches!(input, Input::SnapshotSent(..)))
            .count(),
        0
    );
}

#[tokio::test]
async fn rejects_a_snapshot_without_disk_space_and_cleans_up() {
    let end = End::new(1, &[]);
    let other = snapshot::part(&snapshot::path(end.dir.path(), 1, 1));
    for part in [&other, &snapshot::part(&end.path())] {
        std::fs::write(part, "part").unwrap();
    }
    let (_, welcome) = end.offer(5, u64::MAX).await;
    assert!(welcome.refused.contains("disk space"), "{}", welcome.refused);
    assert_eq!(std::fs::read_dir(end.dir.path()).unwrap().count(), 0);
}
