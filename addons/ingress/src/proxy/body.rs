//! Request and response bodies, streamed with a size limit and an inactivity timeout.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;

use super::activity::Exchange;
use super::error::Error;
use super::gzip::Gzip;
use super::headers;
use crate::routing::options::Options;
use crate::routing::options::login::Login;

pub enum Body {
    Empty,
    Text(Bytes),
    /// Boxed because hyper copies bodies often, and queues 32 requests' worth of space for each backend connection.
    Relay(Box<Relay>),
    Gzip(Box<Gzip<Body>>),
    Boxed(Pin<Box<dyn http_body::Body<Data = Bytes, Error = Error> + Send + Sync>>),
}

/// The type of `_held` is erased in the allocation that the relay has anyway.
pub struct Relay<Held: ?Sized = dyn Send + Sync> {
    source: Incoming,
    exchange: Arc<Exchange>,
    bytes_left: u64,
    /// Created when the source first has to be waited for, which small bodies never need.
    timeout: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    /// Set for a request body: the login of its rule.
    upload: Option<Arc<Login>>,
    is_timed_upload: bool,
    /// hyper discards its unsent output at an error, so it first gets a turn to flush.
    failure: Option<hyper::Error>,
    _held: Held,
}

impl<Held: ?Sized> Drop for Relay<Held> {
    fn drop(&mut self) {
        if self.is_timed_upload {
            self.exchange.set_upload_timeout(None);
        }
    }
}

impl Body {
    /// The send timeout replaces that of the exchange until the body has been sent.
    pub fn upload(source: Incoming, exchange: &Arc<Exchange>, options: &Options) -> Self {
        let (mut body, timeout) = (
            Self::relay(source, exchange, options.body_bytes_max, ()),
            options.send_timeout,
        );
        if let Self::Relay(relay) = &mut body {
            (relay.upload, relay.is_timed_upload) = (Some(options.login.clone()), timeout.is_some());
            if relay.is_timed_upload {
                exchange.set_upload_timeout(timeout);
            }
        }
        body
    }

    /// `connection` returns to its pool when the body is dropped.
    pub fn download(
        source: Incoming,
        exchange: &Arc<Exchange>,
        connection: impl Send + Sync + 'static,
    ) -> Self {
        Self::relay(source, exchange, u64::MAX, connection)
    }

    fn relay(
        source: Incoming,
        exchange: &Arc<Exchange>,
        bytes_max: u64,
        held: impl Send + Sync + 'static,
    ) -> Self {
        if source.is_end_stream() {
            return Self::Empty;
        }
        Self::Relay(Box::new(Relay {
            source,
            exchange: exchange.clone(),
            bytes_left: bytes_max,
            timeout: None,
            upload: None,
            is_timed_upload: false,
            failure: None,
            _held: held,
        }))
    }
}

impl Relay {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Some(Err(error.into())));
        }
        match Pin::new(&mut self.source).poll_frame(context) {
            Poll::Ready(Some(Err(error))) if self.upload.is_some() => {
                self.exchange.broken.store(true, Ordering::Relaxed);
                return Poll::Ready(Some(Err(error.into())));
            }
            Poll::Ready(Some(Err(error))) => {
                self.failure = Some(error);
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(frame) => return Poll::Ready(frame.map(|frame| self.pass(frame?))),
            Poll::Pending => {}
        }
        let mut timeout = self.timeout.take().unwrap_or_else(|| {
            let exchange = self.exchange.clone();
            Box::pin(async move { exchange.timed_out().await })
        });
        if timeout.as_mut().poll(context).is_ready() {
            self.exchange.stalled.store(true, Ordering::Relaxed);
            return Poll::Ready(Some(Err(Error::Timeout)));
        }
        self.timeout = Some(timeout);
        Poll::Pending
    }

    fn pass(&mut self, mut frame: Frame<Bytes>) -> Result<Frame<Bytes>, Error> {
        self.exchange.progress();
        let Some(left) = self
            .bytes_left
            .checked_sub(frame.data_ref().map_or(0, Bytes::len) as u64)
        else {
            self.exchange.too_large.store(true, Ordering::Relaxed);
            return Err(Error::TooLarge);
        };
        self.bytes_left = left;
        if let Some((trailers, login)) = frame.trailers_mut().zip(self.upload.as_ref()) {
            headers::clean_trailers(trailers, login);
        }
        Ok(frame)
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match self.get_mut() {
            Self::Text(text) if !text.is_empty() => Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
            Self::Empty | Self::Text(_) => Poll::Ready(None),
            Self::Relay(relay) => relay.poll(context),
            Self::Gzip(gzip) => gzip.poll(context),
            Self::Boxed(body) => body.as_mut().poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Text(text) => text.is_empty(),
            Self::Relay(relay) => relay.failure.is_none() && relay.source.is_end_stream(),
            Self::Gzip(_) => false,
            Self::Boxed(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Text(text) => SizeHint::with_exact(text.len() as u64),
            Self::Relay(relay) => relay.source.size_hint(),
            Self::Gzip(_) => SizeHint::default(),
            Self::Boxed(body) => body.size_hint(),
        }
    }
}
