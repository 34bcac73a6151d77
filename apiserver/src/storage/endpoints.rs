//! One lazy HTTP/2 channel for each of `--etcd-servers`, and the choice of the one in use.
//!
//! Concurrent failures of one endpoint cause a single failover. A channel reconnects by itself, so its connector checks
//! the store's identity: no request can reach a store before that.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use keelson_base::tls::{self, TlsError};
use keelson_proto::etcd::etcdserverpb as pb;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use super::identity::{Identity, Refusal};

/// `--etcd-servers` and the three TLS files.
#[derive(Clone, Debug, Default)]
pub struct EndpointOptions {
    pub servers: Vec<String>,
    pub ca: Option<PathBuf>,
    pub cert_key: Option<(PathBuf, PathBuf)>,
}

/// Why the store cannot even be addressed.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    #[error("--etcd-servers is empty")]
    None,
    #[error("--etcd-servers: {0:?} is not a URL of the form https://host:port")]
    Url(String),
    #[error("--etcd-servers: {0:?} needs --etcd-cafile")]
    NoCa(String),
    #[error("cannot load --etcd-cafile, --etcd-certfile or --etcd-keyfile")]
    Tls(#[from] TlsError),
}

/// Channels to every endpoint.
#[derive(Debug)]
pub struct Endpoints {
    channels: Vec<Channel>,
    urls: Vec<String>,
    identity: Arc<Identity>,
    current: watch::Sender<usize>,
}

impl Endpoints {
    /// Connects to nothing yet.
    pub fn new(options: &EndpointOptions) -> Result<Self, EndpointError> {
        Self::with_identity(options, Identity::default())
    }

    pub(super) fn with_identity(
        options: &EndpointOptions,
        identity: Identity,
    ) -> Result<Self, EndpointError> {
        let identity = Arc::new(identity);
        let tls = match &options.ca {
            None => None,
            Some(ca) => {
                let own = options
                    .cert_key
                    .as_ref()
                    .map(|(cert, key)| (cert.as_path(), key.as_path()));
                let mut config = tls::client_config(ca, own)?;
                config.alpn_protocols = vec![b"h2".to_vec()];
                Some(TlsConnector::from(Arc::new(config)))
            }
        };
        let channels: Vec<Channel> = options
            .servers
            .iter()
            .map(|server| channel(server, tls.as_ref(), &identity))
            .collect::<Result<_, _>>()?;
        if channels.is_empty() {
            return Err(EndpointError::None);
        }
        Ok(Self {
            channels,
            urls: options.servers.clone(),
            identity,
            current: watch::Sender::new(0),
        })
    }

    /// The channel in use, and its number for `failed`.
    pub fn current(&self) -> (usize, Channel) {
        let number = *self.current.borrow();
        (number, self.channels[number].clone())
    }

    /// Checks that a response of this endpoint comes from this server's cluster.
    pub(super) fn check(&self, number: usize, header: Option<&pb::ResponseHeader>) -> tonic::Result<()> {
        let checked = header.map_or(Ok(()), |header| {
            self.identity.check_response(&self.urls[number], header)
        });
        checked.map_err(|refusal| tonic::Status::unavailable(refusal.to_string()))
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.identity.refusal()
    }

    /// Moves on from an endpoint that did not answer.
    pub fn failed(&self, number: usize) {
        self.switch(number, (number + 1) % self.channels.len());
    }

    /// Changes the endpoint in use, unless another caller already left `from`.
    pub fn switch(&self, from: usize, to: usize) {
        self.current.send_if_modified(|current| {
            let moves = *current == from && from != to;
            if moves {
                *current = to;
            }
            moves
        });
    }

    /// Returns once this endpoint is no longer the one in use.
    pub async fn abandoned(&self, number: usize) {
        let _ = self
            .current
            .subscribe()
            .wait_for(|current| *current != number)
            .await;
    }

    pub fn len(&self) -> usize {
        self.channels.len()
    }

    pub fn is_empty(&self) -> bool {
        self.channels.is_empty()
    }

    /// Every endpoint's channel, for questions that concern each.
    pub fn all(&self) -> &[Channel] {
        &self.channels
    }
}

fn channel(
    server: &str,
    tls: Option<&TlsConnector>,
    identity: &Arc<Identity>,
) -> Result<Channel, EndpointError> {
    let refuse = || EndpointError::Url(server.to_owned());
    let uri: Uri = server.parse().map_err(|_| refuse())?;
    let (host, port) = (uri.host().ok_or_else(refuse)?, uri.port_u16().unwrap_or(2379));
    let host = host.trim_matches(['[', ']']).to_owned();
    let secure = match uri.scheme_str() {
        Some("http") => None,
        Some("https") => Some(tls.ok_or_else(|| EndpointError::NoCa(server.to_owned()))?.clone()),
        _ => return Err(refuse()),
    };
    // TLS is the connector's; to tonic the connection is plain.
    let endpoint = Endpoint::from_shared(format!("http://{}:{port}", uri.host().unwrap_or_default()))
        .map_err(|_| refuse())?
        .connect_timeout(Duration::from_secs(5))
        .http2_keep_alive_interval(Duration::from_secs(30))
        .keep_alive_timeout(Duration::from_secs(10))
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .tcp_nodelay(true);
    let target = Arc::new(Target {
        url: server.to_owned(),
        host,
        port,
        secure,
        endpoint: endpoint.clone(),
        identity: identity.clone(),
    });
    let connector = tower::service_fn(move |_: Uri| target.clone().connect_checked());
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// How one endpoint is reached.
struct Target {
    url: String,
    host: String,
    port: u16,
    secure: Option<TlsConnector>,
    endpoint: Endpoint,
    identity: Arc<Identity>,
}

impl Target {
    /// The check uses a second connection, opened later. If the store was replaced in between, the first is dead.
    async fn connect_checked(self: Arc<Self>) -> io::Result<TokioIo<Box<dyn Io>>> {
        if let Some(refusal) = self.identity.standing_refusal(&self.url) {
            return Err(refused(refusal));
        }
        let stream = connect(&self.host, self.port, self.secure.clone()).await?;
        let mut second = Some(connect(&self.host, self.port, self.secure.clone()).await?);
        let once = tower::service_fn(move |_: Uri| {
            std::future::ready(
                second
                    .take()
                    .ok_or(io::Error::from(io::ErrorKind::ConnectionReset)),
            )
        });
        self.check(self.endpoint.connect_with_connector_lazy(once))
            .await?;
        Ok(stream)
    }

    async fn check(&self, channel: Channel) -> io::Result<()> {
        let seen = self.identity.revision_max();
        // A member answers this one without a quorum.
        let mut header = read_header(channel.clone(), true).await?;
        self.identity
            .check_cluster(&self.url, header.cluster_id)
            .map_err(refused)?;
        if header.revision < seen {
            // The member may only be lagging.
            header = read_header(channel, false).await?;
        }
        self.identity
            .check_history(&self.url, seen, header.revision)
            .map_err(refused)
    }
}

async fn read_header(channel: Channel, serializable: bool) -> io::Result<pb::ResponseHeader> {
    let request = pb::RangeRequest {
        serializable,
        ..cheapest_read()
    };
    let response = pb::kv_client::KvClient::new(channel).range(request).await;
    let response = response.map_err(|status| refused(status.message()))?;
    Ok(response.into_inner().header.unwrap_or_default())
}

/// A linearizable read that returns no data.
pub(super) fn cheapest_read() -> pb::RangeRequest {
    pb::RangeRequest {
        key: bytes::Bytes::from_static(b"compact_rev_key"),
        count_only: true,
        ..Default::default()
    }
}

/// This kind of error tells callers that their request was not sent, so a write may go to another endpoint.
fn refused(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, reason.to_string())
}

/// A connection, encrypted or not.
trait Io: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Io for T {}

async fn connect(
    host: &str,
    port: u16,
    secure: Option<TlsConnector>,
) -> std::io::Result<TokioIo<Box<dyn Io>>> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let Some(connector) = secure else {
        return Ok(TokioIo::new(Box::new(stream)));
    };
    let name = ServerName::try_from(host.to_owned()).map_err(std::io::Error::other)?;
    Ok(TokioIo::new(Box::new(connector.connect(name, stream).await?)))
}
