//! Sends copies of a request to other backends. A slow mirror loses its copy and never delays the request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Request;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::body::Body;
use super::error::Error;
use super::pipeline::MirroredRequest;
use super::pool::Pool;
use crate::limits::READ_TIMEOUT_DEFAULT;
use crate::limits::gateway::{MIRROR_FRAME_BYTES, MIRROR_REQUEST_BYTES};

/// A frame with its part of the namespace's budget, which bounds the channel. `None` marks the end of a complete body.
type Message = Option<(Frame<Bytes>, OwnedSemaphorePermit)>;

struct Tee {
    source: Body,
    budget: Arc<Semaphore>,
    copies: Vec<mpsc::UnboundedSender<Message>>,
}

/// Returns the body for the request itself.
pub fn send(pool: &Arc<Pool>, budget: Arc<Semaphore>, requests: Vec<MirroredRequest>, source: Body) -> Body {
    let mut copies = Vec::new();
    for MirroredRequest { head, upstream } in requests {
        let Ok(permit) = budget.clone().try_acquire_many_owned(MIRROR_REQUEST_BYTES) else {
            break;
        };
        let (pool, mut body) = (pool.clone(), Body::Empty);
        if let Body::Text(text) = &source {
            body = Body::Text(text.clone());
        } else if !source.is_end_stream() {
            let (sender, receiver) = mpsc::unbounded_channel();
            copies.push(sender);
            body = receive(receiver);
        }
        tokio::spawn(tokio::time::timeout(READ_TIMEOUT_DEFAULT, async move {
            let _permit = permit;
            if let Ok((response, _lease)) = pool.send(Request::from_parts(head, body), &upstream).await {
                let mut body = response.into_body();
                while let Some(Ok(_)) = body.frame().await {}
            }
        }));
    }
    match copies.is_empty() {
        true => source,
        false => Body::Boxed(Box::pin(Tee {
            source,
            budget,
            copies,
        })),
    }
}

fn receive(mut messages: mpsc::UnboundedReceiver<Message>) -> Body {
    let frames = futures::stream::poll_fn(move |context| {
        messages.poll_recv(context).map(|message| match message {
            Some(frame) => frame.map(|(frame, _)| Ok(frame)),
            None => Some(Err(Error::Overloaded)),
        })
    });
    Body::Boxed(Box::pin(StreamBody::new(frames)))
}

impl Tee {
    fn copy(&mut self, frame: &Frame<Bytes>) {
        self.copies.retain(|copy| {
            let (frame, bytes) = match frame.data_ref() {
                // A part of the connection's buffer would keep all of it in memory.
                Some(data) => (Frame::data(Bytes::copy_from_slice(data)), data.len()),
                None => (
                    Frame::trailers(frame.trailers_ref().cloned().unwrap_or_default()),
                    0,
                ),
            };
            let permit = self
                .budget
                .clone()
                .try_acquire_many_owned(MIRROR_FRAME_BYTES + bytes as u32);
            permit.is_ok_and(|permit| copy.send(Some((frame, permit))).is_ok())
        });
    }
}

impl http_body::Body for Tee {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = ready!(Pin::new(&mut self.source).poll_frame(context)).transpose()?;
        frame.iter().for_each(|frame| self.copy(frame));
        if frame.as_ref().is_none_or(Frame::is_trailers) || self.source.is_end_stream() {
            self.copies.drain(..).for_each(|copy| _ = copy.send(None));
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.copies.is_empty() && self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.size_hint()
    }
}
