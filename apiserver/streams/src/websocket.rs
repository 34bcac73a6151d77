//! WebSocket clients: exec and attach translated to SPDY, port-forward unwrapped.

mod exec;
pub(crate) mod log;
mod tunnel;
pub(crate) mod watch;

use std::fmt::Display;

use futures::{Stream, StreamExt as _};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use keelson_base::websocket::{Input, Output};
use keelson_machinery::Status;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::backend::empty;
use crate::limits::WEBSOCKET_MESSAGE_BYTES_MAX;
use crate::spdy::{self, CHANNEL_V4, CHANNEL_V5};
use crate::{Body, BodyError, Held, Target, pipe};

pub(crate) use self::exec::exec;
pub(crate) use self::tunnel::tunnel;

/// Port-forward's SPDY frames within binary messages.
pub(crate) const TUNNELED_PORT_FORWARD: &str = "SPDY/3.1+portforward.k8s.io";

/// What the streaming servers of container runtimes speak.
const RUNTIME_PROTOCOLS: [&str; 4] = [
    "channel.k8s.io",
    "base64.channel.k8s.io",
    CHANNEL_V4,
    "v4.base64.channel.k8s.io",
];

/// An upgraded connection to a kubelet.
type Kubelet = TokioIo<Upgraded>;

/// Whether a request asks for an upgrade to WebSocket.
pub fn is_websocket(headers: &HeaderMap) -> bool {
    headers
        .get(header::UPGRADE)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// The client's first choice among the subprotocols in `known`.
fn first_offered(headers: &HeaderMap, known: &[&'static str]) -> Option<&'static str> {
    let lists = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    lists
        .flat_map(|list| list.to_str().unwrap_or_default().split(','))
        .find_map(|offered| known.iter().copied().find(|one| *one == offered.trim()))
        .filter(|_| is_websocket(headers))
}

/// Whether the client offers a subprotocol.
pub(crate) fn offers(headers: &HeaderMap, protocol: &'static str) -> bool {
    first_offered(headers, &[protocol]).is_some()
}

/// The protocol to translate. As upstream, v5 wins wherever it stands; otherwise the client's order decides, and the
/// runtime speaks the others itself.
pub(crate) fn channel_protocol(headers: &HeaderMap) -> Option<&'static str> {
    first_offered(headers, &[CHANNEL_V5])
        .or_else(|| first_offered(headers, &RUNTIME_PROTOCOLS).filter(|first| *first == CHANNEL_V4))
}

/// Upgrades to SPDY at the kubelet; its refusal comes back as a response.
async fn open_spdy(
    target: &Target,
    protocol: &'static str,
) -> Result<Result<Kubelet, Response<Body>>, Status> {
    let mut onward = Request::new(empty());
    *onward.method_mut() = Method::POST;
    let refused =
        |why: http::uri::InvalidUri| Status::bad_request(format!("invalid path at the backend: {why}"));
    *onward.uri_mut() = target.path_and_query.parse().map_err(refused)?;
    let headers = onward.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(spdy::PROTOCOL));
    headers.insert("x-stream-protocol-version", HeaderValue::from_static(protocol));
    let mut answer = pipe::ask(target, onward).await?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        return pipe::refused(answer).await.map(Err);
    }
    let upgraded = hyper::upgrade::on(&mut answer).await;
    Ok(Ok(TokioIo::new(
        upgraded.map_err(|why| pipe::dial_failed(why.into()))?,
    )))
}

/// The 101 that accepts a WebSocket (RFC 6455, 4.2.2).
fn switching<B>(request: &Request<B>, protocol: &str) -> Result<Response<Body>, Status> {
    let key = request.headers().get(header::SEC_WEBSOCKET_KEY);
    let key = key.ok_or_else(|| Status::bad_request("websocket handshake without Sec-WebSocket-Key"))?;
    let accepted =
        HeaderValue::try_from(derive_accept_key(key.as_bytes())).expect("base64 is a header value");
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accepted);
    if !protocol.is_empty()
        && let Ok(protocol) = HeaderValue::from_str(protocol)
    {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    Ok(response)
}

/// After the upgrade, runs a session in a task of its own.
fn spawn<B, F, E>(request: &mut Request<B>, session: impl FnOnce(Input, Output) -> F + Send + 'static)
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Display + 'static,
{
    let (client, held) = (hyper::upgrade::on(&mut *request), Held::of(request));
    tokio::spawn(async move {
        let _held = held;
        match client.await {
            Ok(client) => {
                keelson_base::websocket::serve(TokioIo::new(client), WEBSOCKET_MESSAGE_BYTES_MAX, session)
                    .await;
            }
            Err(why) => tracing::debug!(error = %why, "WebSocket upgrade failed"),
        }
    });
}

/// After the upgrade, sends text or binary messages until they end or the client leaves.
fn send_all<B>(
    request: &mut Request<B>,
    messages: impl Stream<Item = Result<bytes::Bytes, BodyError>> + Send + 'static,
    is_text: bool,
) {
    spawn(request, move |mut input, output| async move {
        let left = async move { while input.recv().await.is_some() {} };
        let mut messages = std::pin::pin!(messages.take_until(left));
        while let Some(message) = messages.next().await {
            let message = message?;
            if is_text {
                output.text(str::from_utf8(&message)?).await;
            } else {
                output.binary(&message).await;
            }
        }
        Ok::<(), BodyError>(())
    });
}
