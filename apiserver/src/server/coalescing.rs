//! Coalesces a connection's writes into full TLS records and few system calls.
//!
//! HTTP/2 flushes after every frame, which would cost two records and a system call each. Data is instead held until the
//! connection yields or `GATHERED_BYTES_MAX` is buffered.
//!
//! Invariant: when `coalesce_writes` yields, everything is flushed or the task waits for the socket.

use std::io::{self, IoSlice, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

use crate::limits::GATHERED_BYTES_MAX;
use crate::server::connection::Place;

/// Plaintext of a full record.
const RECORD_BYTES: usize = 16 * 1024;
/// Slices of one write that are looked at; HTTP/2 gives no more.
const SLICES_MAX: usize = 64;

/// A TLS stream shared by what reads and writes it and by `coalesce_writes`. The lock guards one stream and is held for one
/// call that does not wait.
#[derive(Debug)]
pub struct Coalesced<S>(Arc<Mutex<Stream<S>>>);

impl<S> Clone for Coalesced<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S> Coalesced<S> {
    /// `place`: the connection's, which it has until nobody holds the stream any more, upgrades included.
    pub fn new(mut tls: TlsStream<S>, place: impl Into<Option<Place>>) -> Self {
        // What is gathered is bounded here.
        tls.get_mut().1.set_buffer_limit(None);
        Self(Arc::new(Mutex::new(Stream {
            tls,
            tail: Vec::new(),
            held: 0,
            gathers: false,
            failed: None,
            _place: place.into(),
        })))
    }
}

/// Runs the connection that owns the stream; what it writes in one turn is sent at the turn's end. Whoever has the stream
/// afterwards, as after an upgrade, sends when it flushes.
pub async fn coalesce_writes<S, F>(connection: F, stream: Coalesced<S>) -> F::Output
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future,
{
    let mut connection = std::pin::pin!(connection);
    std::future::poll_fn(|cx| {
        stream.0.lock().gathers = true;
        let outcome = connection.as_mut().poll(cx);
        stream.0.lock().end_turn(cx);
        outcome
    })
    .await
}

#[derive(Debug)]
struct Stream<S> {
    tls: TlsStream<S>,
    /// What fills no record yet.
    tail: Vec<u8>,
    /// Bytes taken in since all was sent.
    held: usize,
    /// Whether a flush may wait for the end of the turn.
    gathers: bool,
    /// Why sending at the end of a turn failed; the connection is told at its next call.
    failed: Option<io::Error>,
    _place: Option<Place>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    fn end_turn(&mut self, cx: &mut Context<'_>) {
        self.gathers = false;
        if self.held > 0
            && let Poll::Ready(Err(error)) = self.poll_send_all(cx)
        {
            self.failed = Some(error);
            cx.waker().wake_by_ref();
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if let Some(error) = self.failed.take() {
            return Poll::Ready(Err(error));
        }
        if self.held >= GATHERED_BYTES_MAX {
            ready!(self.poll_send_all(cx))?;
            // A large response resumes only after the worker has checked its other sockets and tasks.
            ready!(std::pin::pin!(tokio::task::yield_now()).poll(cx));
        }
        Poll::Ready(self.take_in(slices))
    }

    /// Takes plaintext in; what makes full records is encrypted.
    fn take_in(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let slices = &slices[..slices.len().min(SLICES_MAX)];
        let total: usize = slices.iter().map(|slice| slice.len()).sum();
        let full = (self.tail.len() + total) / RECORD_BYTES * RECORD_BYTES;
        let mut rest = full.saturating_sub(self.tail.len());
        let mut cut = [IoSlice::new(&[]); SLICES_MAX + 1];
        cut[0] = IoSlice::new(&self.tail);
        for (place, slice) in cut[1..].iter_mut().zip(slices) {
            let taken = rest.min(slice.len());
            *place = IoSlice::new(&slice[..taken]);
            rest -= taken;
        }
        if full > 0 {
            let encrypted = self
                .tls
                .get_mut()
                .1
                .writer()
                .write_vectored(&cut[..=slices.len()])?;
            assert_eq!(encrypted, full, "its buffer has no limit of its own");
        }
        let left = cut.map(|piece| piece.len());
        if full > 0 {
            self.tail.clear();
        }
        for (slice, taken) in slices.iter().zip(&left[1..]) {
            self.tail.extend_from_slice(&slice[*taken..]);
        }
        self.held += total;
        Ok(total)
    }

    /// Sends everything.
    fn poll_send_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.tail.is_empty() {
            // Its room goes too: a connection may be idle for long.
            let tail = std::mem::take(&mut self.tail);
            self.tls.get_mut().1.writer().write_all(&tail)?;
        }
        ready!(Pin::new(&mut self.tls).poll_flush(cx))?;
        self.held = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Coalesced<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().tls).poll_read(cx, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Coalesced<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = self.0.lock();
        if let Some(error) = stream.failed.take() {
            return Poll::Ready(Err(error));
        }
        match stream.gathers {
            true => Poll::Ready(Ok(())),
            false => stream.poll_send_all(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = self.0.lock();
        ready!(stream.poll_send_all(cx))?;
        Pin::new(&mut stream.tls).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
