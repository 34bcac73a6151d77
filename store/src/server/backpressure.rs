//! Stops reading requests from a client that does not read its responses.
//!
//! hyper bounds the send buffer of each stream, but would keep accepting new streams while the socket is full.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream whose reads wait while a write is blocked.
pub struct Backpressure<S> {
    stream: S,
    is_blocked: bool,
    reader: Option<Waker>,
    pauses: Counter,
}

impl<S> Backpressure<S> {
    /// Wraps a stream and counts each pause in `pauses`.
    pub fn new(stream: S, pauses: Counter) -> Self {
        Self {
            stream,
            is_blocked: false,
            reader: None,
            pauses,
        }
    }

    fn record<T>(&mut self, write: Poll<T>) -> Poll<T> {
        if write.is_pending() && !self.is_blocked {
            self.pauses.inc();
        }
        self.is_blocked = write.is_pending();
        if let Some(reader) = self.reader.take_if(|_| write.is_ready()) {
            reader.wake();
        }
        write
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Backpressure<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_blocked {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Backpressure<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.record(write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.record(write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
