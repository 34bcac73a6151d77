//! Connections to kubelets, pods and services.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use keelson_base::listener::HEADERS_MAX;
use keelson_base::{dial, socket};
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::limits::DIAL_TIMEOUT;
use crate::{Body, BodyError};

/// Who to connect to.
#[derive(Clone, Debug)]
pub struct Backend {
    /// Address or name.
    pub host: String,
    pub port: u16,
    /// `None` for plain HTTP.
    pub tls: Option<Tls>,
}

/// How to speak TLS to a backend; whether its certificate is checked is the configuration's matter.
#[derive(Clone)]
pub struct Tls {
    pub config: Arc<ClientConfig>,
    /// The name its certificate must carry, where not the host.
    pub server_name: Option<String>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls")
            .field("server_name", &self.server_name)
            .finish_non_exhaustive()
    }
}

/// A connection of any kind.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Connection for T {}

impl Backend {
    /// `host:port`, brackets around IPv6.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    async fn connect(&self) -> io::Result<Pin<Box<dyn Connection>>> {
        let refused =
            |why: io::Error| io::Error::new(why.kind(), format!("dial tcp {}: {why}", self.authority()));
        let connect = async {
            let stream = dial::connect((self.host.as_str(), self.port))
                .await
                .map_err(refused)?;
            socket::long_lived(&stream);
            let Some(tls) = &self.tls else {
                return Ok(Box::pin(stream) as Pin<Box<dyn Connection>>);
            };
            let name = tls.server_name.as_ref().unwrap_or(&self.host).clone();
            let name = ServerName::try_from(name).map_err(|why| io::Error::other(format!("tls: {why}")))?;
            let stream = TlsConnector::from(tls.config.clone())
                .connect(name, stream)
                .await
                .map_err(worded)?;
            Ok(Box::pin(stream) as Pin<Box<dyn Connection>>)
        };
        match tokio::time::timeout(DIAL_TIMEOUT, connect).await {
            Ok(connected) => connected,
            Err(_) => Err(refused(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"))),
        }
    }

    /// The answer to a GET, for answers that are known to be small: a longer one than `bytes_max` is an error.
    pub async fn get(&self, path: &str, bytes_max: usize) -> Result<(StatusCode, Bytes), BodyError> {
        let request = Request::get(path).body(empty())?;
        let (head, body) = self.send(request).await?.into_parts();
        let body = http_body_util::Limited::new(body, bytes_max).collect().await?;
        Ok((head.status, body.to_bytes()))
    }

    /// Sends one request on a connection of its own; the connection lives as long as the answer is read.
    pub(crate) async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, BodyError> {
        let stream = self.connect().await?;
        let (mut sender, connection) = http1::Builder::new()
            .max_headers(HEADERS_MAX)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(async move {
            // Its end is seen by whoever reads the answer.
            if let Err(why) = connection.with_upgrades().await {
                tracing::debug!(error = %why, "connection to backend ended");
            }
        });
        let host = self.authority().parse()?;
        request.headers_mut().entry(header::HOST).or_insert(host);
        Ok(sender.send_request(request).await?)
    }
}

/// What a backend refuses in a handshake, in Go's words: a kubelet without a certificate yet is known by them.
fn worded(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let Some(rustls::Error::AlertReceived(alert)) = cause else {
        return error;
    };
    let words = match alert {
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UnknownCA => "unknown certificate authority",
        _ => return error,
    };
    io::Error::other(format!("remote error: tls: {words}"))
}

/// A body without bytes.
pub(crate) fn empty() -> Body {
    whole(Bytes::new())
}

/// A body that is there.
pub(crate) fn whole(bytes: impl Into<Bytes>) -> Body {
    http_body_util::Full::new(bytes.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_backend_without_a_certificate_is_known_by_gos_words() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let refuse = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            // A fatal alert, internal_error.
            stream.write_all(&[21, 3, 3, 0, 2, 2, 80]).await.unwrap();
            // Until the client has gone.
            let _ = stream.read_to_end(&mut Vec::new()).await;
        };
        let config = Arc::new(keelson_base::any_server_config(None).unwrap());
        let backend = Backend {
            host: "127.0.0.1".to_owned(),
            port,
            tls: Some(Tls {
                config,
                server_name: None,
            }),
        };
        let (asked, ()) = tokio::join!(backend.get("/", 1), refuse);
        assert_eq!(
            asked.unwrap_err().to_string(),
            "remote error: tls: internal error"
        );
    }
}
