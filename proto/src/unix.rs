//! Accepts gRPC connections from Go clients on a unix socket.
//!
//! grpc-go sends the socket's path as `:authority`, which the h2 crate rejects as malformed. Each connection therefore
//! passes through a relay that drops that header and copies everything else.

use loona_hpack::{Decoder, Encoder};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::UnixListener;
use tokio_stream::{Stream, StreamExt, wrappers::UnixListenerStream};

const PREFACE_BYTES: usize = 24;
/// HTTP/2's default frame size, which also bounds the headers of one request.
const FRAME_BYTES_MAX: usize = 1 << 14;
const HEADER_TABLE_BYTES: usize = 4096;
/// What HPACK counts for each header beside its name and value.
const HEADER_OVERHEAD_BYTES: usize = 32;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The connections of `listener`, for tonic's `serve_with_incoming`.
pub fn incoming(listener: UnixListener) -> impl Stream<Item = io::Result<DuplexStream>> {
    UnixListenerStream::new(listener).map(|accepted| {
        let (from_client, mut to_client) = accepted?.into_split();
        let (relayed, served) = tokio::io::duplex(FRAME_BYTES_MAX);
        let (mut from_server, to_server) = tokio::io::split(relayed);
        tokio::spawn(async move {
            // The end or failure of either direction closes the connection.
            tokio::select! {
                _ = relay(from_client, to_server) => {}
                _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
            }
        });
        Ok(served)
    })
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Frame {
    async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let (head, flags, stream) = (
            from.read_u32().await?,
            from.read_u8().await?,
            from.read_u32().await?,
        );
        let length = (head >> 8) as usize;
        require(length <= FRAME_BYTES_MAX)?;
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        Ok(Frame {
            kind: head as u8,
            flags,
            stream,
            payload,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let head = (self.payload.len() as u32) << 8 | u32::from(self.kind);
        [
            &head.to_be_bytes()[..],
            &[self.flags],
            &self.stream.to_be_bytes(),
            &self.payload,
        ]
        .concat()
    }

    /// The payload of a HEADERS frame without padding and priority.
    fn header_block(&self) -> Option<&[u8]> {
        let (padding, rest) = if self.flags & PADDED == 0 {
            (&0, &self.payload[..])
        } else {
            self.payload.split_first()?
        };
        let start = if self.flags & PRIORITY == 0 { 0 } else { 5 };
        rest.get(start..rest.len().checked_sub(usize::from(*padding))?)
    }
}

fn require(is_valid: bool) -> io::Result<()> {
    is_valid.then_some(()).ok_or(io::ErrorKind::InvalidData.into())
}

async fn relay(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    let (mut decoder, mut encoder) = (Decoder::new(), Encoder::new());
    decoder.set_max_allowed_table_size(HEADER_TABLE_BYTES);
    loop {
        let mut frame = Frame::read(&mut from).await?;
        if frame.kind == HEADERS {
            let mut block = frame.header_block().ok_or(io::ErrorKind::InvalidData)?.to_vec();
            while frame.flags & END_HEADERS == 0 {
                let next = Frame::read(&mut from).await?;
                require(
                    next.kind == CONTINUATION && next.stream == frame.stream && block.len() < FRAME_BYTES_MAX,
                )?;
                block.extend(next.payload);
                frame.flags |= next.flags & END_HEADERS;
            }
            frame.flags &= END_STREAM | END_HEADERS;
            frame.payload = without_authority(&block, &mut decoder, &mut encoder)?;
        }
        to.write_all(&frame.encode()).await?;
    }
}

fn without_authority(
    block: &[u8],
    decoder: &mut Decoder<'_>,
    encoder: &mut Encoder<'_>,
) -> io::Result<Vec<u8>> {
    let (mut out, mut size) = (Vec::new(), 0);
    let decoded = decoder.decode_with_cb(block, |name, value| {
        size += name.len() + value.len() + HEADER_OVERHEAD_BYTES;
        if size <= FRAME_BYTES_MAX && &name[..] != b":authority" {
            out.extend(encoder.encode([(&name[..], &value[..])]));
        }
    });
    require(decoded.is_ok() && size <= FRAME_BYTES_MAX)?;
    Ok(out)
}
