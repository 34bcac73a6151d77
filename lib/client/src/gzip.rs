//! Decompresses a response as it arrives, so that a watch's events are not held back.

use std::io::{self, ErrorKind, Write};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use flate2::write::GzDecoder;
use http::Response;
use http::header::CONTENT_ENCODING;
use hyper::body::{Body, Buf, Bytes, Frame, SizeHint};
use tower::BoxError;

/// A response body without its content coding. A frame holds what one call of the decoder gives, which is bounded by
/// the decoder's buffers.
pub(crate) struct Decompressed<B> {
    body: B,
    /// `None`: the body is not compressed, or has ended.
    decoder: Option<Box<GzDecoder<Vec<u8>>>>,
    unread: Bytes,
}

impl<B> Decompressed<B> {
    pub(crate) fn response(mut response: Response<B>, is_accepted: bool) -> Response<Self> {
        let headers = response.headers_mut();
        let is_gzip = is_accepted && headers.get(CONTENT_ENCODING).is_some_and(|name| name == "gzip");
        if is_gzip {
            headers.remove(CONTENT_ENCODING);
        }
        response.map(|body| Self {
            body,
            decoder: is_gzip.then(|| Box::new(GzDecoder::new(Vec::new()))),
            unread: Bytes::new(),
        })
    }
}

fn decode_some(decoder: &mut GzDecoder<Vec<u8>>, unread: &mut Bytes) -> io::Result<Bytes> {
    let taken = decoder.write(unread)?;
    decoder.flush()?;
    unread.advance(taken);
    match (taken, decoder.get_ref().len()) {
        (0, 0) => Err(io::Error::other("the response continues after its gzip stream")),
        _ => Ok(std::mem::take(decoder.get_mut()).into()),
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for Decompressed<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self {
            body,
            decoder,
            unread,
        } = self.get_mut();
        let Some(active) = decoder else {
            return Pin::new(body).poll_frame(cx).map_err(Into::into);
        };
        loop {
            while !unread.is_empty() {
                let plain = decode_some(active, unread)?;
                if !plain.is_empty() {
                    return Poll::Ready(Some(Ok(Frame::data(plain))));
                }
            }
            let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(cx)) else {
                // A watch takes this kind of error for a cut connection, and resumes.
                let finished = active.try_finish();
                *decoder = None;
                finished.map_err(|error| io::Error::new(ErrorKind::UnexpectedEof, error))?;
                return Poll::Ready(None);
            };
            *unread = frame.map_err(Into::into)?.into_data().unwrap_or_default();
        }
    }

    fn is_end_stream(&self) -> bool {
        self.decoder.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.decoder {
            Some(_) => SizeHint::default(),
            None => self.body.size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use flate2::write::GzEncoder;
    use http_body_util::{BodyExt, StreamBody};

    use super::*;

    fn compress(text: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    async fn frames(sent: &[u8], frame_bytes: usize) -> Result<Vec<Bytes>, BoxError> {
        let frame = |bytes| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(bytes)));
        let body = StreamBody::new(futures::stream::iter(sent.chunks(frame_bytes).map(frame)));
        let response = Response::builder().header(CONTENT_ENCODING, "gzip").body(body);
        let mut body = Decompressed::response(response.unwrap(), true).into_body();
        let mut frames = Vec::new();
        while let Some(frame) = body.frame().await {
            frames.push(frame?.into_data().unwrap());
        }
        Ok(frames)
    }

    #[tokio::test]
    async fn decodes_frames_of_any_size_into_bounded_ones() {
        let text = b"endpoint ".repeat(1 << 17);
        let sent = compress(&text);
        for frame_bytes in [1, 7, 1_000, sent.len()] {
            let frames = frames(&sent, frame_bytes).await.unwrap();
            assert!(frames.concat() == text, "{frame_bytes}");
            assert!(frames.iter().all(|frame| frame.len() <= 128 << 10));
        }
    }

    #[tokio::test]
    async fn refuses_a_cut_or_continued_stream() {
        let sent = compress(b"endpoint");
        let cut = frames(&sent[..sent.len() - 3], 100).await.unwrap_err();
        assert_eq!(
            cut.downcast::<io::Error>().unwrap().kind(),
            ErrorKind::UnexpectedEof
        );
        let continued = frames(&[&sent[..], b"more"].concat(), 100).await.unwrap_err();
        assert_eq!(
            continued.to_string(),
            "the response continues after its gzip stream"
        );
    }
}
