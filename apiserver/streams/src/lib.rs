//! Streaming and proxy subresources: exec, attach, portforward, log, proxy.
//!
//! The API server decides who may do it and where the pod or node is; this crate moves the bytes. A SPDY upgrade is piped through
//! to the kubelet, and an exec that is cut gets a failure; a WebSocket of `v5.channel.k8s.io` or `v4.channel.k8s.io` is translated to SPDY, and
//! `SPDY/3.1+portforward.k8s.io` is unwrapped; any other upgrade is piped. Everything else is a reverse proxy.
//!
//! The connection the request came in on must be served with upgrades (`hyper`'s `serve_connection_with_upgrades`).

pub mod location;
pub mod spdy;

mod backend;
mod html;
mod limits;
mod log;
mod pipe;
mod proxy;
mod spdy_exec;
mod websocket;

use http::{Request, Response};
use keelson_machinery::Status;

pub use backend::{Backend, Tls};
pub use log::log;
pub use pipe::{is_upgrade, without_hop_by_hop};
pub use proxy::proxy;
pub use websocket::is_websocket;
pub use websocket::log::serve_log;
pub use websocket::watch::serve_watch;

/// An error in the middle of an answer.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// The bytes of an answer.
pub type Body = http_body_util::combinators::UnsyncBoxBody<bytes::Bytes, BodyError>;

/// Where a request goes on to.
#[derive(Clone, Debug)]
pub struct Target {
    pub backend: Backend,
    /// Path and query at the backend, with its leading slash.
    pub path_and_query: String,
}

/// What is held for as long as a request's streams are open, an upgraded connection's included; in its extensions.
#[derive(Clone, Debug)]
pub struct Held(pub std::sync::Arc<dyn std::any::Any + Send + Sync>);

impl Held {
    pub(crate) fn of<B>(request: &mut Request<B>) -> Option<Self> {
        request.extensions_mut().remove()
    }
}

/// The streams an exec or attach asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// A terminal: stderr is part of stdout, and sizes may be sent.
    pub tty: bool,
}

/// Runs a command in a container, or attaches to one: SPDY piped through, WebSocket translated.
///
/// The answer is 101 and the streams live on in a task of their own until either side ends.
///
/// # Errors
/// 400 where the request is no upgrade, 500 where the backend cannot be reached.
pub async fn exec<B>(
    mut request: Request<B>,
    target: Target,
    streams: Streams,
) -> Result<Response<Body>, Status>
where
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BodyError>,
{
    match websocket::channel_protocol(request.headers()) {
        Some(protocol) => websocket::exec(&mut request, target, streams, protocol).await,
        None => pipe::upgrade(request, target, true).await,
    }
}

/// Forwards ports of a pod: SPDY piped through, SPDY within WebSocket unwrapped.
///
/// # Errors
/// 400 where the request is no upgrade, 500 where the backend cannot be reached.
pub async fn port_forward<B>(mut request: Request<B>, target: Target) -> Result<Response<Body>, Status>
where
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BodyError>,
{
    if websocket::offers(request.headers(), websocket::TUNNELED_PORT_FORWARD) {
        return websocket::tunnel(&mut request, target).await;
    }
    upgrade(request, target).await
}

/// Pipes an upgrade through, whatever protocol it asks for.
///
/// # Errors
/// 400 where the request is no upgrade, 500 where the backend cannot be reached.
pub async fn upgrade<B>(request: Request<B>, target: Target) -> Result<Response<Body>, Status>
where
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<BodyError>,
{
    pipe::upgrade(request, target, false).await
}
