//! Compresses a response body while it streams.

use std::io::Write;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, ETAG};
use http::{HeaderMap, HeaderValue};
use http_body::{Body, Frame};
use keelson_base::deflate;
use tokio::sync::OwnedSemaphorePermit;

pub struct Gzip<B> {
    source: B,
    /// `None` after the end of the data.
    encoder: Option<GzEncoder<Vec<u8>>>,
    has_unflushed: bool,
    trailers: Option<Frame<Bytes>>,
    /// An encoder takes about 300 KiB, so their number is limited.
    _permit: OwnedSemaphorePermit,
}

const INFALLIBLE: &str = "writing to memory does not fail";

impl<B: Body<Data = Bytes> + Unpin> Gzip<B> {
    /// Also makes `headers` describe the compressed body.
    pub fn new(source: B, headers: &mut HeaderMap, level: u32, permit: OwnedSemaphorePermit) -> Self {
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.remove(CONTENT_LENGTH);
        headers.remove(ACCEPT_RANGES);
        if let Some(tag) = headers
            .get_mut(ETAG)
            .filter(|tag| tag.as_bytes().starts_with(b"\""))
        {
            *tag = [b"W/", tag.as_bytes()]
                .concat()
                .try_into()
                .expect("both parts are valid in a header");
        }
        Self {
            source,
            encoder: Some(GzEncoder::new(Vec::new(), Compression::new(level))),
            has_unflushed: false,
            trailers: None,
            _permit: permit,
        }
    }

    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let data = |bytes: Vec<u8>| Poll::Ready(Some(Ok(Frame::data(bytes.into()))));
        while let Some(encoder) = &mut self.encoder {
            match Pin::new(&mut self.source).poll_frame(context)? {
                Poll::Ready(Some(frame)) if frame.is_data() => {
                    encoder
                        .write_all(frame.data_ref().map_or(&[][..], |bytes| bytes))
                        .expect(INFALLIBLE);
                    self.has_unflushed = true;
                }
                Poll::Ready(trailers) => {
                    encoder.try_finish().expect(INFALLIBLE);
                    let rest = std::mem::take(encoder.get_mut());
                    (self.encoder, self.trailers) = (None, trailers);
                    return data(rest);
                }
                // A stream of events must not wait for more data.
                Poll::Pending if std::mem::take(&mut self.has_unflushed) => {
                    deflate::flush(encoder, |encoder| encoder.get_ref().len()).expect(INFALLIBLE)
                }
                Poll::Pending => return Poll::Pending,
            }
            if !encoder.get_ref().is_empty() {
                return data(std::mem::take(encoder.get_mut()));
            }
        }
        Poll::Ready(self.trailers.take().map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::task::Waker;

    use futures::{StreamExt, stream};
    use http_body_util::StreamBody;
    use keelson_testkit::gzip::{decode_unfinished, texts};
    use tokio::sync::Semaphore;

    use super::*;

    /// What a client has received when the backend pauses after `text`.
    fn sent_until_a_pause(text: &[u8], level: u32) -> Vec<u8> {
        let frame = Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(text)));
        let source = StreamBody::new(stream::iter([frame]).chain(stream::pending()));
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let mut body = Gzip::new(source, &mut HeaderMap::new(), level, permit);
        let mut sent = Vec::new();
        while let Poll::Ready(Some(Ok(frame))) = body.poll(&mut Context::from_waker(Waker::noop())) {
            sent.extend(frame.into_data().unwrap());
        }
        sent
    }

    #[test]
    fn paused_stream_of_any_size_and_entropy_is_not_held_back() {
        let cases = texts().zip([1, 1, 5].into_iter().cycle());
        let held_back =
            cases.filter(|(text, level)| decode_unfinished(&sent_until_a_pause(text, *level)) != *text);
        assert_eq!(
            Vec::from_iter(held_back.map(|(text, level)| (text.len(), level))),
            []
        );
    }
}
