//! Gives a chunked request a `Content-Length`, without which some applications read an empty body.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderMap;
use http::header::{CONTENT_LENGTH, TRAILER, TRANSFER_ENCODING};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::body::Body;
use super::error::Error;
use crate::limits::BUFFERED_BODY_BYTES_MAX;

/// Its capacity counts against the budget until the backend has been sent all of it.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Buffer {
    fn push(&mut self, data: &[u8], budget: &Arc<Semaphore>) -> Result<(), Error> {
        let capacity = (self.bytes.len() + data.len()).next_power_of_two();
        if capacity > self.bytes.capacity() {
            let permit = budget
                .clone()
                .try_acquire_many_owned((capacity - self.bytes.capacity()) as u32);
            self.permits.push(permit.map_err(|_| Error::Overloaded)?);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }
}

/// A body beyond `BUFFERED_BODY_BYTES_MAX` stays chunked. A shorter one loses its trailers.
pub(super) async fn buffer(
    mut source: Body,
    headers: &mut HeaderMap,
    budget: Arc<Semaphore>,
) -> Result<Body, Error> {
    let mut buffer = Buffer::default();
    while let Some(frame) = source.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        if buffer.bytes.len() + data.len() > BUFFERED_BODY_BYTES_MAX {
            let start = stream::iter([Bytes::from_owner(buffer), data].map(|data| Ok(Frame::data(data))));
            return Ok(Body::Boxed(Box::pin(StreamBody::new(
                start.chain(BodyStream::new(source)),
            ))));
        }
        buffer.push(&data, &budget)?;
    }
    headers.remove(TRANSFER_ENCODING);
    headers.remove(TRAILER);
    headers.insert(CONTENT_LENGTH, buffer.bytes.len().into());
    Ok(Body::Text(Bytes::from_owner(buffer)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn holds_its_budget_until_sent_and_streams_what_is_too_long() {
        let budget = Arc::new(Semaphore::new(BUFFERED_BODY_BYTES_MAX));
        for (count, has_length) in [(4, true), (6, false)] {
            let chunks = Vec::from_iter((0..count).map(|byte| vec![byte; BUFFERED_BODY_BYTES_MAX / 4]));
            let frames = stream::iter(chunks.clone()).map(|chunk| Ok(Frame::data(chunk.into())));
            let (source, headers) = (
                Body::Boxed(Box::pin(StreamBody::new(frames))),
                &mut HeaderMap::new(),
            );
            let body = buffer(source, headers, budget.clone()).await.unwrap();
            assert_eq!(headers.contains_key(CONTENT_LENGTH), has_length);
            let another = buffer(Body::Text("a".into()), headers, budget.clone()).await;
            assert!(matches!(another, Err(Error::Overloaded)));
            assert!(body.collect().await.unwrap().to_bytes() == chunks.concat());
        }
    }
}
