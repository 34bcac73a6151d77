//! TLS handshakes. Until there is a serving certificate they fail with "internal error", as upstream's do.

use crate::resources::certificates::serving::Serving;
use rustls::ServerConfig;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// A fatal alert, internal_error (80), as a record of its own.
const INTERNAL_ERROR: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];
/// Longest record of a client's first message.
const RECORD_BYTES_MAX: u16 = 1 << 14;

/// The server's TLS acceptor.
#[derive(Clone)]
pub struct Handshake {
    tls: TlsAcceptor,
    signed: Option<Arc<Serving>>,
}

impl Handshake {
    /// `signed`: the certificate the control plane signs, where it does.
    pub fn new(tls: Arc<ServerConfig>, signed: Option<Arc<Serving>>) -> Self {
        let tls = TlsAcceptor::from(tls);
        Self { tls, signed }
    }

    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        match &self.signed {
            Some(signed) if signed.current().is_none() => refuse(stream).await,
            _ => self.tls.accept(stream).await,
        }
    }
}

/// Reads the ClientHello first: closing with unread bytes would lose the alert.
async fn refuse(mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let mut head = [0; 5];
    stream.read_exact(&mut head).await?;
    let length = u16::from_be_bytes([head[3], head[4]]).min(RECORD_BYTES_MAX);
    stream.read_exact(&mut vec![0; usize::from(length)]).await?;
    stream.write_all(&INTERNAL_ERROR).await?;
    stream.shutdown().await?;
    Err(io::Error::other(
        "no serving certificate available for the kubelet",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[expect(deprecated, reason = "it tests an earlier method")]
    async fn silent_client_is_disconnected() {
        keelson_base::tls::install_provider();
        let tls = ServerConfig::builder_with_provider(keelson_base::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(rustls::server::ResolvesServerCertUsingSni::new()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let result = Handshake::new(Arc::new(tls), None)
            .accept_within(stream, std::time::Duration::from_millis(10))
            .await;
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }
}
