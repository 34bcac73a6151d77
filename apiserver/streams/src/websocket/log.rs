//! Container logs over a WebSocket, as binary or base64 messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{Request, Response, header};
use http_body_util::BodyExt as _;
use keelson_machinery::Status;

use super::{first_offered, is_websocket, send_all, switching};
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
    let protocol = match first_offered(headers, &[BINARY, BASE64]) {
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
    let is_text = protocol == BASE64;
    let messages = pieces.map_ok(move |data| {
        if is_text {
            STANDARD.encode(data).into()
        } else {
            data
        }
    });
    send_all(&mut request, messages, is_text);
    Ok(response)
}
