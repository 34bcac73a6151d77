//! Large files as HTTP bodies, and their checksums.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use aws_lc_rs::digest;
use bytes::Bytes;
use futures::StreamExt;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use tokio::io::{AsyncWrite, AsyncWriteExt};

use super::progress::Progress;

const CHUNK_BYTES: u64 = 256 << 10;
/// How long a download may deliver nothing.
const STALL_LIMIT: Duration = Duration::from_secs(120);

pub type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// The first `bytes` of a file, whatever its position.
pub fn body_of(file: Arc<File>, bytes: u64, progress: Progress) -> Body {
    let offsets = (0..bytes).step_by(CHUNK_BYTES as usize);
    let chunks = futures::stream::iter(offsets).map(move |offset| {
        let mut chunk = vec![0; CHUNK_BYTES.min(bytes - offset) as usize];
        file.read_exact_at(&mut chunk, offset)?;
        progress.advance(chunk.len());
        Ok(Frame::data(Bytes::from(chunk)))
    });
    StreamBody::new(chunks).boxed_unsync()
}

/// Writes a body of limited size, and returns its SHA-256.
pub async fn receive<B>(
    mut body: B,
    bytes_max: u64,
    mut output: impl AsyncWrite + Unpin,
) -> anyhow::Result<String>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    let (mut left, mut hash) = (bytes_max, Hash::new());
    while let Some(frame) = tokio::time::timeout(STALL_LIMIT, body.frame())
        .await
        .context("the download stalled")?
    {
        let data = frame
            .context("the download was cut off")?
            .into_data()
            .unwrap_or_default();
        left = left
            .checked_sub(data.len() as u64)
            .with_context(|| format!("the download is larger than {bytes_max} bytes"))?;
        hash.0.update(&data);
        output.write_all(&data).await.context("store the download")?;
    }
    output.flush().await.context("store the download")?;
    Ok(hash.finish())
}

pub async fn read_text(body: hyper::body::Incoming, bytes_max: u64) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    receive(body, bytes_max, &mut bytes).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The SHA-256 of a stream, in hex.
pub fn sha256(mut input: impl std::io::Read) -> std::io::Result<String> {
    let mut hash = Hash::new();
    std::io::copy(&mut input, &mut hash)?;
    Ok(hash.finish())
}

struct Hash(digest::Context);

impl Hash {
    fn new() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }

    fn finish(self) -> String {
        hex::encode(self.0.finish())
    }
}

impl Write for Hash {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
