//! Accepts streams on the peer port.

use std::time::Duration;

use futures::StreamExt;
use keelson_base::Shutdown;
use keelson_base::listener::Connection;
use keelson_store_mvcc::ApiError;
use keelson_store_raft::Message;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::client::{MESSAGES_PER_FRAME, Stream, prepare};
use super::frame::{self, Ask, AskKind, Frame, Hello, MAGIC, Progress, Purpose, Told, Welcome};
use super::{Peers, arrival, hash};
use crate::limits::{HELLO_BYTES_MAX, PEER_ASKS_MAX, PEER_FRAME_BYTES_MAX, PEER_STREAMS_MAX};
use crate::listener::Port;
use crate::member::Input;
use crate::tls::Acceptor;

/// Part of the text by which a removed member learns that it was removed.
pub const REMOVED: &str = "was removed from the cluster";
/// Time a new stream has to say who it is.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a listener until shutdown.
pub async fn serve(listener: TcpListener, acceptor: Option<Acceptor>, peers: Peers, shutdown: Shutdown) {
    let metrics = peers.inner.shared.metrics.clone();
    let port = Port {
        connections_max: PEER_STREAMS_MAX,
        open: metrics.peer_streams.clone(),
        limited: metrics.held_at("peer_streams"),
    };
    let serve = |tcp, slot: Connection| {
        let (acceptor, peers, shutdown) = (acceptor.clone(), peers.clone(), shutdown.clone());
        async move {
            tokio::select! {
                served = serve_one(tcp, &slot, acceptor, &peers) => if let Err(error) = served {
                    tracing::debug!(address = %slot.peer(), %error, "a peer's stream ended");
                },
                () = shutdown.wait() => {}
            }
        }
    };
    port.accept(listener, &shutdown, serve).await;
}

async fn serve_one(
    tcp: TcpStream,
    slot: &Connection,
    acceptor: Option<Acceptor>,
    peers: &Peers,
) -> std::io::Result<()> {
    let _ = prepare(&tcp);
    let stream: Box<dyn Stream> = match acceptor {
        None => Box::new(tcp),
        Some(acceptor) => match tokio::time::timeout(HELLO_TIMEOUT, acceptor.accept(tcp)).await? {
            Ok(stream) => Box::new(stream),
            Err(error) => {
                tracing::warn!(%error, "refused a peer's TLS connection");
                return Ok(());
            }
        },
    };
    stream_of(stream, slot, peers).await
}

async fn stream_of(mut stream: Box<dyn Stream>, slot: &Connection, peers: &Peers) -> std::io::Result<()> {
    let mut magic = [0; MAGIC.len()];
    tokio::time::timeout(HELLO_TIMEOUT, stream.read_exact(&mut magic)).await??;
    if magic != *MAGIC {
        let text = "this is the peer port of kube-store; clients use --listen-client-urls\n";
        let answer = format!(
            "HTTP/1.1 400 Bad Request\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        return stream.write_all(answer.as_bytes()).await;
    }
    let hello = tokio::time::timeout(HELLO_TIMEOUT, frame::read(&mut stream, HELLO_BYTES_MAX)).await?;
    let hello: Hello = hello.inspect_err(|error| count_if_long(peers, error, "hello_bytes"))?;
    let identity = peers.inner.identity;
    let mut welcome = Welcome {
        refused: refusal(peers, &hello).unwrap_or_default(),
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        ..Default::default()
    };
    if !welcome.refused.is_empty() {
        tracing::warn!(
            from = format!("{:x}", hello.from),
            refused = welcome.refused,
            "refused a peer"
        );
        return frame::write(&mut stream, &welcome).await;
    }
    slot.set_authenticated();
    let _busy = slot.request();
    match hello.purpose() {
        Purpose::Introduce => {
            welcome.members = peers.inner.shared.members.borrow().clone();
            if hello.cluster_id == identity.cluster_id {
                welcome.acknowledged = peers.inner.shared.acknowledged(hello.from);
            }
            frame::write(&mut stream, &welcome).await
        }
        Purpose::Snapshot => arrival::receive(stream, &peers.inner, &hello, welcome).await,
        Purpose::Hash => hash::answer(stream, &peers.inner, hello.revision, welcome).await,
        Purpose::Messages => {
            frame::write(&mut stream, &welcome).await?;
            messages(stream, peers, hello.from).await
        }
    }
}

/// Why a stream is not taken.
fn refusal(peers: &Peers, hello: &Hello) -> Option<String> {
    let identity = peers.inner.identity;
    if hello.purpose() == Purpose::Introduce {
        return None;
    }
    if hello.cluster_id != identity.cluster_id {
        return Some(format!(
            "member {:x} belongs to cluster {:x}, not to {:x}: its data directory or its --initial-cluster and \
             --initial-cluster-token belong to another cluster; correct them, or start it with an empty \
             directory after adding it as a member",
            hello.from, hello.cluster_id, identity.cluster_id
        ));
    }
    if hello.to != identity.member_id {
        return Some(format!(
            "this is member {:x}, not {:x}: check the peer URLs of both in `kube-store member list`",
            identity.member_id, hello.to
        ));
    }
    if peers.inner.shared.state.read().members().is_removed(hello.from) {
        return Some(format!(
            "member {:x} {REMOVED}: add it again with an empty data directory",
            hello.from
        ));
    }
    None
}

/// Counts a frame that was refused for its length.
fn count_if_long(peers: &Peers, error: &std::io::Error, limit: &'static str) {
    if error.kind() == std::io::ErrorKind::FileTooLarge {
        peers.inner.shared.metrics.refuse(limit);
    }
}

/// Takes a member's messages and answers its questions. No message waits for an answer: that to a question for a lease comes
/// after messages of this very stream.
async fn messages(stream: Box<dyn Stream>, peers: &Peers, from: u64) -> std::io::Result<()> {
    let received_bytes = peers.inner.shared.metrics.received_bytes_from(from);
    let (reader, mut writer) = tokio::io::split(stream);
    let (asks, asked) = mpsc::channel(PEER_ASKS_MAX);
    let answers = ReceiverStream::new(asked).map(|ask| answer_request(peers, ask));
    let answers = answers.buffer_unordered(PEER_ASKS_MAX);
    let mut answers = answers.ready_chunks(MESSAGES_PER_FRAME);
    let answering = async {
        while let Some(replies) = answers.next().await {
            let frame = Frame {
                told: replies,
                ..Default::default()
            };
            frame::write(&mut writer, &frame).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = listen(reader, peers, asks, &received_bytes) => ended,
        ended = answering => ended,
        () = removal(peers, from) => Ok(()),
    }
}

async fn listen(
    reader: impl AsyncRead + Unpin,
    peers: &Peers,
    asks: mpsc::Sender<Ask>,
    received_bytes: &Counter,
) -> std::io::Result<()> {
    let mut reader = BufReader::with_capacity(frame::READ_BYTES, reader);
    loop {
        let frame = frame::read(&mut reader, PEER_FRAME_BYTES_MAX).await;
        let frame: Frame = frame.inspect_err(|error| count_if_long(peers, error, "peer_frame_bytes"))?;
        if !frame.raft.is_empty() {
            received_bytes.inc_by(frame.raft_bytes());
            let decoded = frame
                .raft
                .iter()
                .map(|encoded| keelson_store_raft::decode(encoded));
            let messages: Result<Vec<Message>, _> = decoded.collect();
            let input = Input::Messages(messages.map_err(std::io::Error::other)?);
            let sent = peers.inner.inputs.send(input);
            sent.map_err(|_| std::io::Error::other("the member has stopped"))?;
        }
        for ask in frame.asks {
            if asks.try_send(ask).is_err() {
                // Whoever asked gives up after a while, as with a lost answer.
                peers.inner.shared.metrics.refuse("peer_asks");
            }
        }
    }
}

/// Waits until a member is removed. If it has missed that, it is told when it connects again.
async fn removal(peers: &Peers, id: u64) {
    let shared = &peers.inner.shared;
    let mut members = shared.members.subscribe();
    while !shared.state.read().members().is_removed(id) && members.changed().await.is_ok() {}
}

async fn answer_request(peers: &Peers, ask: Ask) -> Told {
    let mut reply = Told {
        id: ask.id,
        not_leader: true,
        ..Default::default()
    };
    if ask.kind() == AskKind::Ping {
        reply.not_leader = false;
        reply.known = true;
        return reply;
    }
    if ask.kind() == AskKind::Progress {
        let (answer, answered) = oneshot::channel();
        let _ = peers.inner.inputs.send(Input::Progress(answer));
        let progress = answered.await.unwrap_or_default();
        reply.not_leader = progress.is_empty();
        reply.progress = progress
            .into_iter()
            .map(|(id, index, active)| Progress { id, index, active })
            .collect();
        return reply;
    }
    let (answer, answered) = oneshot::channel();
    let input = match ask.kind() {
        AskKind::LeaseRenew => Input::LeaseRenew(ask.lease, answer),
        _ => Input::LeaseRemaining(ask.lease, answer),
    };
    let _ = peers.inner.inputs.send(input);
    match answered.await.unwrap_or(Err(ApiError::Stopped)) {
        Ok(seconds) => {
            reply.not_leader = false;
            reply.known = seconds.is_some();
            reply.seconds = seconds.unwrap_or(0);
        }
        Err(_) => reply.not_leader = true,
    }
    reply
}
