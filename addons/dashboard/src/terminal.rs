//! Relays the WebSocket of a terminal to a pod's `exec` subresource.
//!
//! Browsers cannot set headers on a WebSocket, so the token is one of the offered subprotocols, where the API server
//! looks for it too. It is never part of the URL.

use http::header::{
    CONNECTION, HOST, ORIGIN, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, HeaderName, Method, Request};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use keelson_machinery::Status;

const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";

pub const REQUEST_HEADERS: [HeaderName; 5] = [
    CONNECTION,
    UPGRADE,
    SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION,
];
pub const RESPONSE_HEADERS: [HeaderName; 4] =
    [CONNECTION, UPGRADE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_PROTOCOL];

pub fn is_websocket(headers: &HeaderMap) -> bool {
    headers
        .get(UPGRADE)
        .is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Admits only a handshake with a token, from the dashboard's own page, for `exec`. `target` is the API path and query.
pub fn check<B>(request: &Request<B>, target: &str) -> Result<(), Status> {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    // Browsers let any site open a WebSocket, and only say which one did.
    let origin = header(ORIGIN).and_then(|origin| origin.strip_prefix("https://"));
    if origin.is_none() || origin != header(HOST) {
        let message = "a terminal can be opened only from the dashboard's own page";
        return Err(Status::new(403, "Forbidden", message, Default::default()));
    }
    let mut protocols = header(SEC_WEBSOCKET_PROTOCOL).unwrap_or_default().split(',');
    let token = protocols.find_map(|protocol| protocol.trim().strip_prefix(TOKEN_PROTOCOL));
    if token.is_none_or(str::is_empty) {
        return Err(Status::unauthorized());
    }
    let path: Vec<&str> = target.split('?').next().unwrap_or_default().split('/').collect();
    match (request.method(), &path[..]) {
        (&Method::GET, ["api", "v1", "namespaces", _, "pods", _, "exec"]) => Ok(()),
        _ => Err(Status::no_such_path()),
    }
}

/// Copies bytes both ways until both sides have closed. The browser's side keeps its slot in the listener's limits.
pub async fn relay(browser: OnUpgrade, api_server: OnUpgrade) {
    let Ok((browser, api_server)) = tokio::try_join!(browser, api_server) else {
        return;
    };
    // The end of one direction is passed on, and the other goes on, so that the closing handshake completes.
    let (mut browser, mut api_server) = (TokioIo::new(browser), TokioIo::new(api_server));
    if let Err(error) = tokio::io::copy_bidirectional(&mut browser, &mut api_server).await {
        tracing::debug!(%error, "terminal connection failed");
    }
}
