//! Watch events over a WebSocket, one per message, as browser clients use them.

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http::{Request, Response, header};
use keelson_machinery::Status;

use super::{send_all, switching};
use crate::Body;

/// Accepts the upgrade and sends each event as a text or a binary message.
///
/// # Errors
/// 400 for an incomplete handshake.
pub fn serve_watch<B>(
    mut request: Request<B>,
    events: impl Stream<Item = Bytes> + Send + 'static,
    is_text: bool,
) -> Result<Response<Body>, Status> {
    // The subprotocol has no meaning here, but a browser that offers one requires it back.
    let offered = request.headers().get(header::SEC_WEBSOCKET_PROTOCOL);
    let first = offered.and_then(|value| value.to_str().ok()?.split(',').next());
    let response = switching(&request, first.unwrap_or_default().trim())?;
    send_all(&mut request, events.map(Ok), is_text);
    Ok(response)
}
