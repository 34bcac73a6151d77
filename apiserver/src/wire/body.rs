//! Answers: whole, made piece by piece as the client takes them, or open-ended.
//!
//! Nothing is made before the connection asks for it, so a slow reader costs one piece of memory, not its whole answer.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use http::{HeaderValue, StatusCode, header};
use http_body::Frame;

use super::Rope;
use crate::limits::{FRAME_BYTES, FRAME_COPIED_BYTES};
use crate::long_work::{self, Pace};

/// An answer on its way out.
pub type Response = http::Response<Body>;

/// An error in the middle of an answer; the connection is cut, so that the client does not take it for whole.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// Appends the next piece; `false`: there is none.
pub type Pieces = Box<dyn FnMut(&mut Rope) -> bool + Send>;

/// The bytes of an answer.
pub enum Body {
    Empty,
    Whole(Rope),
    /// Small pieces, gathered into frames.
    Pieces(Pieces),
    /// As it comes: watches, logs.
    Stream(Pin<Box<dyn Stream<Item = Result<Rope, BodyError>> + Send>>),
}

impl Body {
    pub fn whole(bytes: impl Into<Bytes>) -> Self {
        Self::Whole(Rope::from(bytes.into()))
    }

    pub fn pieces(pieces: impl FnMut(&mut Rope) -> bool + Send + 'static) -> Self {
        Self::Pieces(Box::new(pieces))
    }

    /// A stream that cannot fail.
    pub fn stream(stream: impl Stream<Item = Rope> + Send + 'static) -> Self {
        use futures::StreamExt;
        Self::Stream(Box::pin(stream.map(Ok)))
    }

    /// Any other body.
    pub fn wrap<B>(body: B) -> Self
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        use futures::StreamExt;
        let frames = http_body_util::BodyStream::new(body);
        Self::Stream(Box::pin(frames.filter_map(|frame| {
            std::future::ready(match frame {
                Ok(frame) => frame.into_data().ok().map(|bytes| Ok(bytes.into())),
                Err(error) => Some(Err(error.into())),
            })
        })))
    }
}

impl http_body::Body for Body {
    type Data = Rope;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Rope>, BodyError>>> {
        let rope = match &mut *self {
            Self::Empty => None,
            Self::Whole(_) => match std::mem::replace(&mut *self, Self::Empty) {
                Self::Whole(rope) if !rope.is_empty() => Some(rope),
                _ => None,
            },
            Self::Pieces(pieces) => {
                let (frame, more) = gather(pieces);
                if !more {
                    *self = Self::Empty;
                } else if frame.is_none() {
                    return long_work::pause(cx);
                }
                frame
            }
            Self::Stream(stream) => {
                return stream
                    .as_mut()
                    .poll_next(cx)
                    .map(|next| next.map(|one| one.map(Frame::data)));
            }
        };
        Poll::Ready(rope.map(|rope| Ok(Frame::data(rope))))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Whole(rope) => rope.is_empty(),
            Self::Pieces(_) | Self::Stream(_) => false,
        }
    }

    fn size_hint(&self) -> http_body::SizeHint {
        match self {
            Self::Empty => http_body::SizeHint::with_exact(0),
            Self::Whole(rope) => http_body::SizeHint::with_exact(rope.len() as u64),
            Self::Pieces(_) | Self::Stream(_) => http_body::SizeHint::default(),
        }
    }
}

/// The pieces of one frame or one slice of time, and whether more may come.
fn gather(pieces: &mut Pieces) -> (Option<Rope>, bool) {
    let (mut frame, mut more) = (Rope::default(), true);
    let mut pace = Pace::default();
    while more && frame.len() < FRAME_BYTES && frame.copied() < FRAME_COPIED_BYTES && !pace.is_due() {
        more = pieces(&mut frame);
    }
    ((!frame.is_empty()).then_some(frame), more)
}

/// An answer with its content type.
pub fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = http::Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-cache, private"),
    );
    response
}

/// A line of plain text.
pub fn text(status: StatusCode, line: impl Into<String>) -> Response {
    response(status, "text/plain; charset=utf-8", Body::whole(line.into()))
}

/// Never fails: for services whose errors were all answered.
pub type Answer = Result<Response, Infallible>;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn a_reader_holds_one_frame_however_long_its_answer() {
        const PIECE: usize = 10_000;
        const PIECES: usize = 1_000;
        let made = Arc::new(AtomicUsize::new(0));
        let count = made.clone();
        let mut body = Body::pieces(move |out: &mut Rope| {
            if count.load(Ordering::Relaxed) == PIECES {
                return false;
            }
            count.fetch_add(1, Ordering::Relaxed);
            out.put(&[7; PIECE]);
            true
        });
        assert_eq!(made.load(Ordering::Relaxed), 0, "nothing before it is asked for");
        let mut total = 0;
        while let Some(frame) = body.frame().await {
            let before = total;
            total += frame.unwrap().into_data().unwrap().len();
            let frame = total - before;
            assert!(frame <= FRAME_COPIED_BYTES + PIECE, "{frame} bytes at once");
            assert_eq!(made.load(Ordering::Relaxed) * PIECE, total, "nothing ahead");
        }
        assert_eq!(total, PIECES * PIECE);
    }

    #[tokio::test]
    async fn other_tasks_run_while_pieces_produce_no_bytes() {
        let other = tokio::spawn(async {});
        let mut left = 100_000_000;
        let body = Body::pieces(move |out: &mut Rope| {
            left -= 1;
            if other.is_finished() {
                out.put(b"done");
            }
            !other.is_finished() && left > 0
        });
        assert_eq!(body.collect().await.unwrap().to_bytes(), "done");
    }

    #[tokio::test]
    async fn a_frame_of_shared_pieces_is_bounded_too() {
        const PIECE: usize = 10_000;
        let shared = Bytes::from(vec![7; PIECE]);
        let mut left = 200;
        let mut body = Body::pieces(move |out: &mut Rope| {
            if left == 0 {
                return false;
            }
            left -= 1;
            out.share(shared.clone());
            true
        });
        let mut total = 0;
        while let Some(frame) = body.frame().await {
            let length = frame.unwrap().into_data().unwrap().len();
            assert!(length < FRAME_BYTES + PIECE, "{length} bytes at once");
            total += length;
        }
        assert_eq!(total, 200 * PIECE);
    }
}
