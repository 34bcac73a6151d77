//! Closes a client's connection in two steps. Closing it with unread input would reset it, and a client that is still
//! uploading would lose the response that refuses the upload.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::limits::{LINGER_IDLE_TIMEOUT, LINGER_TIMEOUT};

/// A stream that returns to its owner if it is dropped after an orderly shutdown.
pub struct Lent<I> {
    /// `None` only while it is dropped.
    loan: Option<(I, oneshot::Sender<I>)>,
    is_shut_down: bool,
}

impl<I: Unpin> Lent<I> {
    pub fn new(io: I) -> (Self, oneshot::Receiver<I>) {
        let (owner, returned) = oneshot::channel();
        (
            Self {
                loan: Some((io, owner)),
                is_shut_down: false,
            },
            returned,
        )
    }

    fn io(&mut self) -> Pin<&mut I> {
        Pin::new(&mut self.loan.as_mut().expect("the stream is not being dropped").0)
    }
}

impl<I> Drop for Lent<I> {
    fn drop(&mut self) {
        if let Some((io, owner)) = self.loan.take().filter(|_| self.is_shut_down) {
            _ = owner.send(io);
        }
    }
}

/// Discards input until the client closes its side, pauses or takes too long.
pub async fn discard_input(io: impl AsyncRead + Unpin) {
    let mut reader = BufReader::new(io);
    let discard = async {
        while let Ok(Ok(input @ [_, ..])) = timeout(LINGER_IDLE_TIMEOUT, reader.fill_buf()).await {
            let length = input.len();
            reader.consume(length);
        }
    };
    _ = timeout(LINGER_TIMEOUT, discard).await;
}

impl<I: AsyncRead + Unpin> AsyncRead for Lent<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.io().poll_read(context, buffer)
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Lent<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io().poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.loan.as_ref().is_some_and(|(io, _)| io.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.io().poll_shutdown(context))?;
        self.is_shut_down = true;
        Poll::Ready(Ok(()))
    }
}
