//! Container logs over a WebSocket, as binary or base64 messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, Response, header};
use http_body_util::BodyExt as _;

use keelson_machinery::Status;
use tokio_tungstenite::tungstenite::Message;

use super::{is_websocket, offers, send_all, switching};
use crate::{Body, Target};

const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";

/// Serves a log as the response body, or over a WebSocket if the request asks for one.
///
/// # Errors
/// As [`crate::log()`]; 400 for an unknown subprotocol.
pub async fn serve_log<B>(mut request: Request<B>, target: Target) -> Result<Response<Body>, Status> {
    let headers = request.headers();
    if !is_websocket(headers) {
        return crate::log(target).await;
    }
    let protocol = match [BINARY, BASE64]
        .into_iter()
        .find(|protocol| offers(headers, protocol))
    {
        Some(protocol) => protocol,
        None if headers
            .get(header::SEC_WEBSOCKET_PROTOCOL)
            .is_none_or(|value| value.is_empty()) =>
        {
            ""
        }
        None => {
            return Err(Status::bad_request(format!(
                "the WebSocket subprotocol must be {BINARY} or {BASE64}"
            )));
        }
    };
    let response = switching(&request, protocol)?;
    let log = crate::log(target).await?.into_body();
    // As upstream, an empty message announces the stream.
    let pieces = futures::stream::iter([Ok(Bytes::new())]).chain(log.into_data_stream());
    send_all(
        &mut request,
        pieces.map_ok(move |data| match protocol {
            BASE64 => Message::text(STANDARD.encode(data)),
            _ => Message::Binary(data),
        }),
    );
    Ok(response)
}
