//! Relays an exec or attach in SPDY, and adds a failure if the session ends without a status.
//!
//! client-go takes an empty error stream for a success, so a node that dies would look like the exit code 0.

use std::io;
use std::sync::OnceLock;

use http::{HeaderMap, HeaderValue};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use keelson_base::spdy::{Frame, HeaderReader, receive};
use keelson_machinery::Status;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use crate::spdy::{self, CHANNEL_V4, CHANNEL_V5};

/// The session has ended without a status, so the command's result is unknown.
#[derive(Debug)]
pub(crate) struct Interrupted;

impl std::fmt::Display for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the connection to the node ended before the command's result arrived")
    }
}

impl Interrupted {
    pub(crate) fn status() -> Vec<u8> {
        Status::internal(Self.to_string()).to_value().to_string().into()
    }
}

/// Whether the kubelet's answer opens a session that must end with a status. Earlier versions send none on success.
pub(crate) fn ends_with_status(answer: &HeaderMap) -> bool {
    let version = answer.get("x-stream-protocol-version").map(HeaderValue::to_str);
    matches!(version, Some(Ok(CHANNEL_V4 | CHANNEL_V5)))
}

pub(crate) async fn relay(client: Upgraded, kubelet: Upgraded) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(TokioIo::new(client));
    let (mut from_kubelet, mut to_kubelet) = tokio::io::split(TokioIo::new(kubelet));
    let error_stream = OnceLock::new();
    let input = async {
        if let Err(error) = pass_input(&mut from_client, &mut to_kubelet, &error_stream).await {
            tracing::debug!(%error, "the input of an exec ended");
        }
        _ = to_kubelet.shutdown().await;
        // Closing a socket with unread input would reset it, and the client could lose the status.
        tokio::io::copy(&mut from_client, &mut tokio::io::sink()).await
    };
    let output = pass_output(&mut from_kubelet, &mut to_client, &error_stream);
    tokio::try_join!(input, output).map(drop)
}

/// Reads the client's frames only until it has opened the error stream.
async fn pass_input(
    client: &mut (impl AsyncRead + Unpin),
    kubelet: &mut (impl AsyncWrite + Unpin),
    error_stream: &OnceLock<u32>,
) -> io::Result<u64> {
    let mut blocks = HeaderReader::default();
    while error_stream.get().is_none() {
        let (bytes, frame) = read_frame(client).await?;
        match frame {
            Frame::Open { stream, headers, .. } => {
                let is_error = |(name, value): &(String, String)| name == "streamtype" && value == "error";
                if blocks.read(&headers)?.iter().any(is_error) {
                    _ = error_stream.set(stream);
                }
            }
            Frame::Headers(headers) => _ = blocks.read(&headers)?,
            _ => {}
        }
        send(kubelet, &bytes).await?;
    }
    drop(blocks);
    tokio::io::copy(client, kubelet).await
}

/// Passes on whole frames only, so that a failure can follow any of them.
async fn pass_output(
    kubelet: &mut (impl AsyncRead + Unpin),
    client: &mut (impl AsyncWrite + Unpin),
    error_stream: &OnceLock<u32>,
) -> io::Result<()> {
    let mut has_status = false;
    loop {
        let next = read_frame(kubelet).await;
        if let Some(&errors) = error_stream.get().filter(|_| !has_status) {
            let is_over = match &next {
                Ok((
                    _,
                    Frame::Data {
                        stream,
                        is_last,
                        bytes,
                    },
                )) if *stream == errors => {
                    has_status = !bytes.is_empty();
                    *is_last
                }
                Ok((_, Frame::Reset(stream))) => *stream == errors,
                Ok((_, Frame::GoAway)) | Err(_) => true,
                Ok(_) => false,
            };
            if is_over && !has_status {
                has_status = true;
                send(client, &spdy::data(errors, true, &Interrupted::status())).await?;
            }
        }
        match next {
            Ok((bytes, _)) => send(client, &bytes).await?,
            Err(_) => return client.shutdown().await,
        }
    }
}

/// Returns a frame's bytes and its meaning.
async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(Vec<u8>, Frame)> {
    let (head, payload) = receive(from).await?;
    let bytes = [&head.bytes()[..], &payload].concat();
    Ok((bytes, head.with_payload(payload).map_err(io::Error::other)?))
}

async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}
