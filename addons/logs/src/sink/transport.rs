//! Network I/O of the sinks. Each batch has its own connection; TLS sessions are resumed.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use keelson_base::dial;
use keelson_base::tls::ServerRoots;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use url::Position;

use super::SendError;
use super::address::Address;
use crate::config::{Config, ConfigError};
use crate::limits::RESPONSE_BYTES_MAX;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub struct Transport {
    pub address: Address,
    tls: Option<TlsConnector>,
}

impl Transport {
    pub fn new(config: &Config, client: Option<kube::Client>) -> Result<Self, ConfigError> {
        let roots = config
            .uses_tls()
            .then(|| config.authorities.clone().unwrap_or_else(ServerRoots::system));
        let tls = roots
            .map(|roots| keelson_base::tls::client_config_for(roots, None))
            .transpose()?;
        Ok(Self {
            address: Address::new(config.address(), client),
            tls: tls.map(|tls| Arc::new(tls).into()),
        })
    }

    pub async fn post(
        &self,
        config: &Config,
        content_type: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), SendError> {
        let target = &config.url[Position::BeforePath..Position::AfterQuery];
        self.request(config, Method::POST, target, content_type, body)
            .await
    }

    pub async fn request(
        &self,
        config: &Config,
        method: Method,
        target: &str,
        content_type: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), SendError> {
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(header::HOST, config.url.authority())
            .header(header::USER_AGENT, crate::program::PROGRAM)
            .header(header::CONTENT_TYPE, content_type)
            .body(Full::<Bytes>::from(body))
            .map_err(io::Error::other)?;
        request.headers_mut().extend(config.headers.clone());
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(self.connect().await?)).await?;
        // Dropping the set closes the connection, also after a timeout.
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX)
            .collect()
            .await
            .map_err(io::Error::other)?;
        Ok((head.status, body.to_bytes()))
    }

    /// Syslog has no acknowledgements. An orderly close stands in for one: a socket with unread data is reset instead.
    pub async fn send_stream(&self, frames: &str) -> io::Result<()> {
        let mut stream = self.connect().await?;
        stream.write_all(frames.as_bytes()).await?;
        stream.shutdown().await?;
        match stream.read_u8().await {
            Ok(_) => Err(io::Error::other(
                "the server replied, so it is not a syslog receiver",
            )),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub async fn send_datagrams(&self, messages: impl Iterator<Item = String>) -> io::Result<()> {
        let addresses = dial::lookup(self.address.resolve().await?).await?;
        let target = *addresses.first().ok_or(io::ErrorKind::NotFound)?;
        let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
        socket.connect(target).await?;
        for message in messages {
            socket.send(message.as_bytes()).await?;
        }
        Ok(())
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let stream = dial::connect(self.address.resolve().await?).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Box::new(stream));
        };
        let name = self.address.host.clone().try_into().map_err(io::Error::other)?;
        Ok(Box::new(tls.connect(name, stream).await?))
    }
}
