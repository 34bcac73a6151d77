//! Port-forward to a unit's pod. There is no sandbox, so the kubelet speaks the protocols itself.
//!
//! Only the unit's own ports can be reached, although the pod is on the host's network.

mod frames;
mod spdy;
mod websocket;

use super::{Answer, text};
use crate::rules::pod;
use crate::rules::units::stand_in::StandIn;
use crate::settings::limits;
use http::{HeaderValue, Request, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

const CHUNK_BYTES: usize = 16 * 1024;
/// Chunks on their way to a slow reader.
const CHUNKS_QUEUED: usize = 4;
const CHANNEL_PROTOCOL: &str = "v4.channel.k8s.io";

static SESSIONS: Semaphore = Semaphore::const_new(limits::UNIT_FORWARDS_MAX);

/// Where the connections of a session go.
struct Target {
    pod: String,
    /// Tried in order.
    addresses: Vec<String>,
    ports: Vec<u16>,
}

/// `ports` are those of the query, which only WebSocket clients give.
pub(super) fn serve(
    to: &StandIn,
    host_ips: &[String],
    ports: Vec<i32>,
    mut request: Request<Incoming>,
) -> Answer {
    let Some((is_websocket, answer)) = switching(request.headers()) else {
        let why =
            format!("port-forward needs an upgrade to SPDY/3.1, or to WebSocket with {CHANNEL_PROTOCOL}");
        return text(StatusCode::BAD_REQUEST, why);
    };
    let ports: Vec<u16> = ports
        .into_iter()
        .filter_map(|port| port.try_into().ok())
        .collect();
    if is_websocket && !(1..=websocket::PORTS_MAX).contains(&ports.len()) {
        let why = format!(
            "query parameter \"port\" must name 1 to {} ports",
            websocket::PORTS_MAX
        );
        return text(StatusCode::BAD_REQUEST, why);
    }
    let Ok(permit) = SESSIONS.try_acquire() else {
        return text(
            StatusCode::TOO_MANY_REQUESTS,
            "too many port-forwards to the components",
        );
    };
    let target = Arc::new(Target {
        pod: pod::name(&to.pod).to_owned(),
        // DNS listens on the node's address, and another resolver may have its port on loopback.
        addresses: [host_ips, &["127.0.0.1".to_owned(), "::1".to_owned()][..]].concat(),
        ports: to.ports.clone(),
    });
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let _permit = permit;
        let result = match upgrade.await {
            Ok(client) if is_websocket => return websocket::run(TokioIo::new(client), target, ports).await,
            Ok(client) => spdy::run(TokioIo::new(client), target).await,
            Err(error) => Err(io::Error::other(error)),
        };
        if let Err(error) = result {
            tracing::debug!(%error, "port-forward ended");
        }
    });
    answer
}

/// Whether the request is for a WebSocket, and the answer that accepts its upgrade.
fn switching(asked: &http::HeaderMap) -> Option<(bool, Answer)> {
    let protocol = asked.get(header::UPGRADE)?;
    let is_websocket = protocol.as_bytes().eq_ignore_ascii_case(b"websocket");
    let mut answer = text(StatusCode::SWITCHING_PROTOCOLS, "");
    let headers = answer.headers_mut();
    headers.clear();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, protocol.clone());
    if is_websocket {
        let accepted = derive_accept_key(asked.get(header::SEC_WEBSOCKET_KEY)?.as_bytes());
        headers.insert(
            header::SEC_WEBSOCKET_ACCEPT,
            HeaderValue::from_str(&accepted).ok()?,
        );
        if asked.contains_key(header::SEC_WEBSOCKET_PROTOCOL) {
            let lists = asked.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
            let mut offered = lists.flat_map(|list| list.to_str().unwrap_or_default().split(','));
            offered.find(|one| one.trim() == CHANNEL_PROTOCOL)?;
            headers.insert(
                header::SEC_WEBSOCKET_PROTOCOL,
                HeaderValue::from_static(CHANNEL_PROTOCOL),
            );
        }
    } else if protocol.as_bytes().eq_ignore_ascii_case(b"SPDY/3.1") {
        headers.insert(
            "x-stream-protocol-version",
            HeaderValue::from_static("portforward.k8s.io"),
        );
    } else {
        return None;
    }
    Some((is_websocket, answer))
}

/// Queues a frame's bytes for a unit in chunks, so that the queue is bounded in bytes too.
async fn enqueue(input: &mpsc::Sender<Vec<u8>>, bytes: &[u8]) {
    for chunk in bytes.chunks(CHUNK_BYTES) {
        _ = input.send(chunk.to_vec()).await;
    }
}

impl Target {
    async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let mut error = io::Error::other(format!(
            "the pod stands for a unit with the ports {:?}",
            self.ports
        ));
        if self.ports.contains(&port) {
            for address in &self.addresses {
                let attempt = keelson_base::dial::connect((address.as_str(), port));
                error = match tokio::time::timeout(limits::UNIT_DIAL_TIMEOUT, attempt).await {
                    Ok(Ok(stream)) => return Ok(stream),
                    Ok(Err(refused)) => refused,
                    Err(elapsed) => elapsed.into(),
                };
            }
        }
        Err(io::Error::other(format!(
            "error forwarding port {port} to pod {}: {error}",
            self.pod
        )))
    }

    /// Copies both ways until the unit closes the connection. `frame` wraps its bytes for the client.
    ///
    /// Only a failure to connect is an error, because kubectl ends the whole session on one.
    async fn relay(
        &self,
        port: u16,
        mut input: mpsc::Receiver<Vec<u8>>,
        output: &mpsc::Sender<Vec<u8>>,
        frame: impl Fn(&[u8]) -> Vec<u8> + Send + Sync,
    ) -> io::Result<()> {
        let stream = self.connect(port).await?;
        _ = stream.set_nodelay(true);
        let (mut reader, mut writer) = stream.into_split();
        let to_unit = async move {
            while let Some(chunk) = input.recv().await {
                if writer.write_all(&chunk).await.is_err() {
                    break;
                }
            }
            // This closes the sending half. The answer may still come.
            drop((input, writer));
            std::future::pending::<()>().await;
        };
        let to_client = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                if output.send(frame(&buffer[..length])).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            () = to_unit => {}
            () = to_client => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A target whose one port echoes one connection.
    pub(super) async fn echo() -> (Arc<Target>, u16) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            tokio::io::copy(&mut reader, &mut writer).await
        });
        let target = Target {
            pod: "etcd-n".into(),
            addresses: vec!["127.0.0.1".into()],
            ports: vec![port],
        };
        (Arc::new(target), port)
    }

    #[test]
    fn large_frame_waits_for_the_unit() {
        let (input, mut queued) = mpsc::channel(CHUNKS_QUEUED);
        let frame = vec![0; limits::FORWARD_FRAME_BYTES_MAX];
        assert!(futures::FutureExt::now_or_never(enqueue(&input, &frame)).is_none());
        assert_eq!(queued.try_recv().unwrap().len(), CHUNK_BYTES);
    }

    #[tokio::test]
    async fn refuses_ports_of_other_programs() {
        let ((target, _), (_, other)) = (echo().await, echo().await);
        let error = target.connect(other).await.unwrap_err().to_string();
        assert!(error.contains("stands for a unit with the ports"), "{error}");
    }
}
