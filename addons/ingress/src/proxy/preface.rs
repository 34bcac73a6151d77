//! Reads what decides how a connection is served: the PROXY protocol header and the TLS server name.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use ppp::{HeaderResult, v1, v2};
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::limits::PREFACE_BYTES_MAX;

const V1_BYTES_MAX: usize = 107;
const V2_BYTES_MIN: usize = 16;

/// A stream that returns again the bytes that were read ahead.
pub struct Buffered {
    ahead: BytesMut,
    stream: TcpStream,
}

impl Buffered {
    pub fn new(stream: TcpStream) -> Self {
        Self {
            ahead: BytesMut::new(),
            stream,
        }
    }

    async fn read_ahead(&mut self) -> io::Result<()> {
        if self.ahead.len() >= PREFACE_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        self.ahead.reserve(2048);
        match self.stream.read_buf(&mut self.ahead).await? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Consumes the header. Returns the client that it names; a health check names none.
    pub async fn proxy_header(&mut self) -> io::Result<Option<IpAddr>> {
        loop {
            if let Some((length, client)) = parse_proxy_header(&self.ahead)? {
                self.ahead.advance(length);
                return Ok(client);
            }
            self.read_ahead().await?;
        }
    }

    /// The name in the TLS ClientHello, which stays unread.
    pub async fn server_name(&mut self) -> io::Result<Option<String>> {
        let (mut acceptor, mut fed) = (Acceptor::default(), 0);
        loop {
            if fed == self.ahead.len() {
                self.read_ahead().await?;
            }
            fed += acceptor.read_tls(&mut &self.ahead[fed..])?;
            match acceptor.accept() {
                Ok(None) => {}
                Ok(Some(accepted)) => return Ok(accepted.client_hello().server_name().map(str::to_owned)),
                // The handshake itself sends the alert.
                Err(_) => return Ok(None),
            }
        }
    }
}

/// The header's length and client, or `None` while it is incomplete.
fn parse_proxy_header(bytes: &[u8]) -> io::Result<Option<(usize, Option<IpAddr>)>> {
    let is_incomplete = match bytes.first() {
        Some(b'P') => bytes.len() < V1_BYTES_MAX && !bytes.contains(&b'\n'),
        _ => bytes.len() < V2_BYTES_MIN,
    };
    if is_incomplete {
        return Ok(None);
    }
    let line = bytes
        .split_inclusive(|byte| *byte == b'\n')
        .next()
        .filter(|_| bytes[0] == b'P');
    match HeaderResult::parse(line.unwrap_or(bytes)) {
        HeaderResult::V1(Ok(header)) => {
            let client = match header.addresses {
                v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
                v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
                v1::Addresses::Unknown => None,
            };
            Ok(Some((header.header.len(), client)))
        }
        HeaderResult::V2(Ok(header)) => {
            let client = match (header.command, header.addresses) {
                (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
                (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.into()),
                _ => None,
            };
            Ok(Some((header.len(), client)))
        }
        HeaderResult::V2(Err(v2::ParseError::Partial(..))) => Ok(None),
        _ => Err(io::Error::new(
            ErrorKind::InvalidData,
            "no valid PROXY protocol header",
        )),
    }
}

impl AsyncRead for Buffered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let length = self.ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.ahead.split_to(length));
        if self.ahead.is_empty() {
            self.ahead = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

/// Copying this much lets a response take `send`, which unlike `writev` bypasses the kernel's file layer.
const JOINED_BYTES_MAX: usize = 4096;

impl AsyncWrite for Buffered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let stream = Pin::new(&mut self.stream);
        match slices {
            [only] => stream.poll_write(context, only),
            [head, body] if head.len() + body.len() <= JOINED_BYTES_MAX => {
                stream.poll_write(context, &[&**head, &**body].concat())
            }
            _ => stream.poll_write_vectored(context, slices),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_a_whole_header_of_either_version() {
        let signature = &b"\r\n\r\n\0\r\nQUIT\n"[..];
        for (header, client) in [
            (
                b"PROXY TCP4 192.0.2.1 192.0.2.2 1 80\r\n".to_vec(),
                Some("192.0.2.1"),
            ),
            (
                b"PROXY TCP6 2001:db8::1 2001:db8::2 1 80\r\n".to_vec(),
                Some("2001:db8::1"),
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (
                [
                    signature,
                    &[0x21, 0x11, 0, 12, 192, 0, 2, 1, 192, 0, 2, 2, 0, 1, 0, 80],
                ]
                .concat(),
                Some("192.0.2.1"),
            ),
            ([signature, &[0x20, 0, 0, 0]].concat(), None),
        ] {
            for length in 0..header.len() {
                assert_eq!(
                    parse_proxy_header(&header[..length]).unwrap(),
                    None,
                    "{header:?} {length}"
                );
            }
            let parsed = parse_proxy_header(&[&header[..], b"\x16\x03\xff\r\n"].concat()).unwrap();
            assert_eq!(parsed, Some((header.len(), client.map(|ip| ip.parse().unwrap()))));
        }
        for other in [
            &b"GET / HTTP/1.1\r\n\r\n"[..],
            b"POST / HTTP/1.1\r\n",
            b"PROXY TCP4 a b 1 2\r\n",
            &[b'P'; 200],
        ] {
            assert!(parse_proxy_header(other).is_err(), "{other:?}");
        }
    }
}
