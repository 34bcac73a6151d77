//! Container logs over a WebSocket, as binary or base64 messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::{Request, Response, header};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use keelson_machinery::Status;
use tokio_tungstenite::tungstenite::Message;

use super::{accept, is_websocket, offers, switching};
use crate::{Body, BodyError, Held, Target};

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
    let (client, held) = (hyper::upgrade::on(&mut request), Held::of(&mut request));
    tokio::spawn(async move {
        let _held = held;
        if let Err(error) = copy(log, client, protocol).await {
            tracing::debug!(%error, "log WebSocket closed");
        }
    });
    Ok(response)
}

async fn copy(mut log: Body, client: OnUpgrade, protocol: &str) -> Result<(), BodyError> {
    let mut socket = accept(client.await?).await;
    let message = |data: Bytes| match protocol {
        BASE64 => Message::text(STANDARD.encode(data)),
        _ => Message::Binary(data),
    };
    // As upstream, an empty message announces the stream.
    socket.send(message(Bytes::new())).await?;
    loop {
        tokio::select! {
            frame = log.frame() => match frame.transpose()? {
                Some(frame) => socket.send(message(frame.into_data().unwrap_or_default())).await?,
                None => return Ok(socket.close(None).await?),
            },
            // Reading answers pings and notices a client that left.
            received = socket.next() => if received.transpose()?.is_none() {
                return Ok(());
            },
        }
    }
}
