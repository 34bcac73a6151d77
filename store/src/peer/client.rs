//! The outgoing stream to one peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use rustls::ClientConfig;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::TlsConnector;

use super::frame::{self, Frame, Hello, MAGIC, Purpose, Told, Welcome};
use super::server::REMOVED;
use super::{Identity, Inner, Outgoing};
use crate::limits::{HELLO_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use crate::member::Input;
use crate::tls::Admission;

/// Time to connect: a machine that is down does not say so.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to be welcomed by one that listens.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// Silence after which the other side is asked whether it is there, and after which it is taken to be gone: a machine that
/// loses its power or its network does not say so.
const PROBE_AFTER: Duration = Duration::from_secs(10);
const GONE_AFTER: Duration = Duration::from_secs(30);
/// Pause between attempts, first and longest.
const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MOST: Duration = Duration::from_secs(1);
/// Messages put into one frame.
pub(super) const MESSAGES_PER_FRAME: usize = 128;

/// A connection, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Connects to peers.
#[derive(Clone)]
pub struct Dialer {
    tls: Option<Arc<ClientConfig>>,
    /// What is asked of peers' certificates beyond their authority.
    admission: Arc<Admission>,
}

impl Dialer {
    /// With the TLS configuration for `https` peers.
    pub fn new(tls: Option<ClientConfig>, admission: Admission) -> Self {
        Self {
            tls: tls.map(Arc::new),
            admission: Arc::new(admission),
        }
    }

    /// Connects to the first URL that answers and is welcomed.
    pub async fn dial(&self, urls: &[String], hello: &Hello) -> std::io::Result<(Box<dyn Stream>, Welcome)> {
        let mut last = std::io::Error::new(std::io::ErrorKind::NotConnected, "no peer URL is known");
        for url in urls {
            match self.dial_one(url, hello).await {
                Ok(connected) => return Ok(connected),
                // One that listens says more than one that does not.
                Err(error) if is_absent(&error) && !is_absent(&last) => {}
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn dial_one(&self, url: &str, hello: &Hello) -> std::io::Result<(Box<dyn Stream>, Welcome)> {
        let wrong = || std::io::Error::other(format!("{url} is not a peer URL"));
        let uri: http::Uri = url.parse().map_err(|_| wrong())?;
        let (host, port) = (uri.host().ok_or_else(wrong)?, uri.port_u16().ok_or_else(wrong)?);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, keelson_base::dial::connect((host, port)));
        let connected = connecting.await.unwrap_or_else(|late| Err(late.into()));
        let tcp = connected.map_err(|error| std::io::Error::new(std::io::ErrorKind::NotConnected, error))?;
        prepare(&tcp)?;
        tokio::time::timeout(WELCOME_TIMEOUT, self.meet(tcp, uri.scheme_str(), host, hello)).await?
    }

    /// Says hello on a new connection.
    async fn meet(
        &self,
        tcp: TcpStream,
        scheme: Option<&str>,
        host: &str,
        hello: &Hello,
    ) -> std::io::Result<(Box<dyn Stream>, Welcome)> {
        let mut stream: Box<dyn Stream> = match (scheme, &self.tls) {
            (Some("https"), Some(tls)) => {
                let name = rustls::pki_types::ServerName::try_from(host.to_owned())
                    .map_err(std::io::Error::other)?;
                let stream = TlsConnector::from(tls.clone()).connect(name, tcp).await?;
                let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
                self.admission.check(shown, None).await?;
                Box::new(stream)
            }
            (Some("https"), None) => {
                return Err(std::io::Error::other(
                    "an https peer needs --peer-trusted-ca-file, or --peer-cert-file and its key",
                ));
            }
            _ => Box::new(tcp),
        };
        stream.write_all(MAGIC).await?;
        frame::write(&mut stream, hello).await?;
        let welcome = frame::read(&mut stream, HELLO_BYTES_MAX).await;
        let welcome: Welcome = welcome.map_err(|error| match error.kind() {
            // Any text is a very long frame, such as the HTTP that etcd speaks.
            std::io::ErrorKind::FileTooLarge => {
                std::io::Error::new(std::io::ErrorKind::InvalidData, NO_MEMBER)
            }
            _ => error,
        })?;
        if welcome.refused.is_empty() {
            Ok((stream, welcome))
        } else {
            Err(std::io::Error::new(
                std::io::ErrorKind::PermissionDenied,
                welcome.refused,
            ))
        }
    }
}

/// Has a connection between members send at once, and end when the other side is gone: whoever waits for that side would
/// wait for ever, and keep its place among the streams.
pub(super) fn prepare(tcp: &TcpStream) -> std::io::Result<()> {
    tcp.set_nodelay(true)?;
    let socket = SockRef::from(tcp);
    let probes = TcpKeepalive::new()
        .with_time(PROBE_AFTER)
        .with_interval(PROBE_AFTER);
    socket.set_tcp_keepalive(&probes)?;
    socket.set_tcp_user_timeout(Some(GONE_AFTER))
}

/// What is said of a peer that speaks something else.
const NO_MEMBER: &str = "the peer is not a kube-store. etcd and kube-store cannot share a cluster: migrate \
 all members at once with `kube-store snapshot save` and `kube-store restore`";

/// Whether an attempt failed because nobody listens there.
pub fn is_absent(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::NotConnected
}

/// Asks members at `urls` who they are; `own` is who asks, if it has been in a cluster.
pub async fn introduce(dialer: &Dialer, urls: &[String], own: Option<Identity>) -> std::io::Result<Welcome> {
    let hello = Hello {
        purpose: Purpose::Introduce as i32,
        cluster_id: own.map_or(0, |own| own.cluster_id),
        from: own.map_or(0, |own| own.member_id),
        ..Default::default()
    };
    dialer.dial(urls, &hello).await.map(|(_, welcome)| welcome)
}

/// Keeps a stream to a peer until its queue is dropped.
pub(super) async fn run(inner: Arc<Inner>, id: u64, urls: Vec<String>, mut queue: mpsc::Receiver<Outgoing>) {
    let hello = Hello {
        purpose: Purpose::Messages as i32,
        cluster_id: inner.identity.cluster_id,
        from: inner.identity.member_id,
        to: id,
        ..Default::default()
    };
    let sent_bytes = inner.shared.metrics.sent_bytes_to(id);
    // Shown before the first one: who looks at it sees it grow.
    drop(inner.shared.metrics.sent_failures_to(id));
    let mut pause = RETRY_FIRST;
    let mut told_of = String::new();
    loop {
        match inner.dialer.dial(&urls, &hello).await {
            Ok((stream, _)) => {
                tracing::info!(peer = format!("{id:x}"), "connected to a peer");
                told_of.clear();
                pause = RETRY_FIRST;
                if exchange(stream, &mut queue, &sent_bytes).await {
                    return;
                }
            }
            Err(error) => {
                let is_removal = error.to_string().contains(REMOVED);
                if is_removal && inner.believes_removal() {
                    inner.shared.removed.send_replace(true);
                }
                // A peer that is down is told of once, not at every attempt.
                if error.to_string() != told_of {
                    tracing::warn!(peer = format!("{id:x}"), ?urls, %error, "cannot connect to a peer");
                    told_of = error.to_string();
                    if is_removal && !*inner.shared.removed.borrow() {
                        tracing::warn!(
                            peer = format!("{id:x}"),
                            "ignoring the peer's removal notice because this member recently had a leader. \
                             If the peer was started with --force-new-cluster by mistake, stop it, remove \
                             it with `kube-store member remove {id:x}` and add it again with an empty data directory"
                        );
                    }
                }
            }
        }
        let _ = inner.inputs.send(Input::Unreachable(id));
        // What waited for the lost stream is stale.
        while queue.try_recv().is_ok() {}
        if queue.is_closed() {
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MOST);
    }
}

/// Sends what is queued and takes answers; true when there will be nothing more to send.
async fn exchange(
    stream: Box<dyn Stream>,
    queue: &mut mpsc::Receiver<Outgoing>,
    sent_bytes: &Counter,
) -> bool {
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = BufReader::new(reader);
    let (answers, mut answered) = mpsc::channel::<Told>(64);
    let reading = tokio::spawn(async move {
        while let Ok(frame) = frame::read::<Frame>(&mut reader, PEER_FRAME_BYTES_MAX).await {
            for reply in frame.told {
                if answers.send(reply).await.is_err() {
                    return;
                }
            }
        }
    });
    let mut asked: BTreeMap<u64, oneshot::Sender<Told>> = BTreeMap::new();
    let ended = loop {
        tokio::select! {
            reply = answered.recv() => match reply {
                Some(reply) => {
                    if let Some(answer) = asked.remove(&reply.id) {
                        let _ = answer.send(reply);
                    }
                }
                None => break false,
            },
            first = queue.recv() => {
                let Some(first) = first else { break true };
                asked.retain(|_, answer| !answer.is_closed());
                let frame = gather(first, queue, &mut asked);
                if frame::write(&mut writer, &frame).await.is_err() {
                    break false;
                }
                sent_bytes.inc_by(frame.raft_bytes());
            }
        }
    };
    reading.abort();
    ended
}

fn gather(
    first: Outgoing,
    queue: &mut mpsc::Receiver<Outgoing>,
    asked: &mut BTreeMap<u64, oneshot::Sender<Told>>,
) -> Frame {
    let mut frame = Frame::default();
    let mut bytes = 0;
    let mut next = Some(first);
    while let Some(outgoing) = next {
        match outgoing {
            Outgoing::Raft(message, _room) => {
                let encoded = keelson_store_raft::encode(message.as_ref());
                bytes += encoded.len();
                frame.raft.push(Bytes::from(encoded));
            }
            Outgoing::Ask(ask, answer) => {
                asked.insert(ask.id, answer);
                frame.asks.push(ask);
            }
        }
        let room = frame.raft.len() < MESSAGES_PER_FRAME && bytes < PEER_FRAME_BYTES_MAX / 16;
        next = if room { queue.try_recv().ok() } else { None };
    }
    frame
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn recognizes_an_etcd_peer() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut etcd, _) = listener.accept().await.unwrap();
            etcd.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            std::future::pending::<()>().await;
        });
        let dialer = Dialer::new(None, Default::default());
        let refused = introduce(&dialer, &[url], None).await.unwrap_err();
        assert!(
            refused.to_string().contains("cannot share a cluster"),
            "{refused}"
        );
    }

    #[tokio::test]
    async fn a_connection_ends_when_its_other_side_is_gone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let tcp = TcpStream::connect(address).await.unwrap();
        prepare(&tcp).unwrap();
        let socket = SockRef::from(&tcp);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(GONE_AFTER));
    }
}
