//! Percent-encodes the characters of an HTTP/1 request target that Go and nginx accept and hyper refuses, such as
//! those in `?labelSelector=a>1` and `?filter={"a":1}`.
//!
//! To find request lines it follows `Content-Length`. At any other framing it stops for the rest of the connection, so it
//! never changes a body.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Enough to recognize a header that affects framing.
const LINE_START_BYTES: usize = 48;

/// A client's stream.
pub struct Escaping<I> {
    io: I,
    scanner: Scanner,
    /// Escaped input that is yet to be read.
    pending: Bytes,
}

impl<I> Escaping<I> {
    /// Wraps a stream from which nothing has been read.
    pub fn new(io: I) -> Self {
        Self {
            io,
            scanner: Scanner::default(),
            pending: Bytes::new(),
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
enum State {
    #[default]
    Method,
    Path,
    Query,
    Version,
    Header,
    Body(usize),
    Stopped,
}

#[derive(Default)]
struct Scanner {
    state: State,
    /// The start of a version or header line whose end has not been read.
    line: Vec<u8>,
    content_length: Option<usize>,
}

impl Scanner {
    /// Returns the replacement for `input`, if it needs one.
    fn scan(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let (mut output, mut copied, mut at) = (Vec::new(), 0, 0);
        while let Some(&byte) = input.get(at) {
            let (rest, mut length) = (&input[at..], 1);
            match (self.state, byte) {
                (State::Stopped, _) => break,
                (State::Body(left), _) => {
                    length = left.min(rest.len());
                    self.expect_body(left - length);
                }
                (State::Method, b' ') => self.state = State::Path,
                (State::Path, b'?') => self.state = State::Query,
                (State::Path | State::Query, b' ') => self.state = State::Version,
                (State::Path | State::Query, b'\n') => self.state = State::Stopped,
                (State::Path, b'<' | b'>' | b'`') | (State::Query, b'<' | b'>' | b'"') => {
                    output.extend(&input[copied..at]);
                    output.extend(format!("%{byte:02X}").as_bytes());
                    copied = at + 1;
                }
                (State::Version | State::Header, _) => length = self.read_line(rest),
                _ => {}
            }
            at += length;
        }
        (copied > 0).then(|| [&output[..], &input[copied..]].concat())
    }

    /// Returns the number of bytes read. Only a line that spans two inputs is copied.
    fn read_line(&mut self, input: &[u8]) -> usize {
        let end = memchr::memchr(b'\n', input);
        let start = &input[..end.unwrap_or(input.len()).min(LINE_START_BYTES - self.line.len())];
        match end {
            None => self.line.extend(start),
            Some(_) if self.line.is_empty() => self.end_line(start),
            Some(_) => {
                let line = [&std::mem::take(&mut self.line), start].concat();
                self.end_line(&line);
            }
        }
        end.map_or(input.len(), |end| end + 1)
    }

    /// `start` has at most `LINE_START_BYTES` of the line.
    fn end_line(&mut self, start: &[u8]) {
        let line = start.strip_suffix(b"\r").unwrap_or(start);
        let after = |prefix: &[u8]| {
            let (found, rest) = line.split_at_checked(prefix.len())?;
            found.eq_ignore_ascii_case(prefix).then_some(rest)
        };
        if self.state == State::Version {
            self.state = after(b"http/1.").map_or(State::Stopped, |_| State::Header);
        } else if line.is_empty() {
            let length = self.content_length.take();
            self.expect_body(length.unwrap_or(0));
        } else if let Some(value) = after(b"content-length:") {
            let is_plain = self.content_length.is_none() && start.len() < LINE_START_BYTES;
            self.content_length = str::from_utf8(value.trim_ascii())
                .ok()
                .and_then(|text| text.parse().ok());
            if !is_plain || self.content_length.is_none() {
                self.state = State::Stopped;
            }
        } else if after(b"transfer-encoding").or(after(b"upgrade:")).is_some() {
            self.state = State::Stopped;
        }
    }

    fn expect_body(&mut self, bytes: usize) {
        self.state = if bytes == 0 {
            State::Method
        } else {
            State::Body(bytes)
        };
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for Escaping<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.pending.is_empty() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut this.io).poll_read(context, buffer))?;
            let Some(escaped) = this.scanner.scan(&buffer.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buffer.set_filled(start);
            this.pending = escaped.into();
        }
        let count = this.pending.len().min(buffer.remaining());
        buffer.put_slice(&this.pending[..count]);
        this.pending.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for Escaping<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_request_targets_and_nothing_else_however_the_input_is_split() {
        let (raw, escaped) = (
            "GET /<?\"a\" HTTP/1.1\r\nA: \"\r\n\r\n",
            "GET /%3C?%22a%22 HTTP/1.1\r\nA: \"\r\n\r\n",
        );
        let length = raw.len();
        for (before, expected) in [
            (String::new(), escaped),
            (
                "GET / HTTP/1.1\nUpgrade-Insecure-Requests: 1\n\n\r\n".to_owned(),
                escaped,
            ),
            (
                format!("PUT / HTTP/1.1\r\nCONTENT-Length:\t{length} \r\n\r\n{raw}"),
                escaped,
            ),
            (
                format!("PUT / HTTP/1.1\r\nContent-Length: {length:050}\r\n\r\n"),
                raw,
            ),
            (
                format!("PUT / HTTP/1.1\r\nContent-Length: {length}, {length}\r\n\r\n"),
                raw,
            ),
            (
                "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n99\r\n".to_owned(),
                raw,
            ),
            ("GET / HTTP/1.1\r\nUpgrade: websocket\r\n\r\n".to_owned(), raw),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(), raw),
        ] {
            let input = format!("{before}{raw}");
            for size in 1..=input.len() {
                let mut scanner = Scanner::default();
                let chunks = input.as_bytes().chunks(size);
                let output =
                    Vec::from_iter(chunks.flat_map(|chunk| scanner.scan(chunk).unwrap_or(chunk.to_vec())));
                assert_eq!(String::from_utf8(output).unwrap(), format!("{before}{expected}"));
            }
        }
    }
}
