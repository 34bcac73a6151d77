//! A stream that keeps its connection's slot, also after an upgrade, and fails when it is evicted.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Connection;

const READER: usize = 0;
const WRITER: usize = 1;

/// See [`Connection::hold`].
#[derive(Debug)]
pub struct Held<I> {
    io: I,
    connection: Connection,
}

impl<I> Held<I> {
    pub(super) fn new(io: I, connection: Connection) -> Self {
        Self { io, connection }
    }
}

impl<I: Unpin> Held<I> {
    fn poll<T>(
        &mut self,
        side: usize,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut I>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let state = self.connection.state();
        if !state.is_evicted() {
            let outcome = operation(Pin::new(&mut self.io), context);
            if outcome.is_ready() {
                return outcome;
            }
            match &mut state.blocked.lock()[side] {
                Some(waker) => waker.clone_from(context.waker()),
                empty => *empty = Some(context.waker().clone()),
            }
            // Checked again, because an eviction may have come before the waker was stored.
            if !state.is_evicted() {
                return Poll::Pending;
            }
        }
        let error = io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "evicted at the connection limit",
        );
        Poll::Ready(Err(error))
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Held<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut()
            .poll(READER, context, |io, context| io.poll_read(context, buffer))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Held<I> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut()
            .poll(WRITER, context, |io, context| io.poll_write(context, data))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll(WRITER, context, |io, context| {
            io.poll_write_vectored(context, data)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(WRITER, context, I::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(WRITER, context, I::poll_shutdown)
    }
}
