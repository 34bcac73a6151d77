//! One lazy HTTP/2 channel for each of `--etcd-servers`, and the choice of the one in use.
//!
//! Concurrent failures of one endpoint cause a single failover. A channel reconnects by itself, so its connector checks
//! the store's identity: no request can reach a store before that.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use keelson_base::tls::{self, TlsError};
use keelson_proto::etcd::etcdserverpb as pb;
use rustls::pki_types::ServerName;
use tokio::net::UnixStream;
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
    #[error("--etcd-servers: {0:?} is not a URL of the form https://host:port or unix:///path")]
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
    let (address, security) = parse(server).ok_or_else(refuse)?;
    let secure = match security {
        Security::Plain => None,
        Security::TlsIfConfigured => tls.cloned(),
        Security::Tls => Some(tls.ok_or_else(|| EndpointError::NoCa(server.to_owned()))?.clone()),
    };
    // TLS is the connector's; to tonic the connection is plain.
    let endpoint = Endpoint::from_shared(format!("http://{}", address.authority()))
        .map_err(|_| refuse())?
        .connect_timeout(Duration::from_secs(5))
        .http2_keep_alive_interval(Duration::from_secs(30))
        .keep_alive_timeout(Duration::from_secs(10))
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .tcp_nodelay(true);
    let target = Arc::new(Target {
        url: server.to_owned(),
        address,
        secure,
        endpoint: endpoint.clone(),
        identity: identity.clone(),
    });
    let connector = tower::service_fn(move |_: Uri| target.clone().connect_checked());
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Where a store listens.
#[derive(Debug, PartialEq)]
enum Address {
    /// The host is an IPv6 address without brackets, an IPv4 address or a name.
    Tcp(String, u16),
    Unix(PathBuf),
}

/// What a URL's scheme asks for.
#[derive(Debug, PartialEq)]
enum Security {
    Plain,
    TlsIfConfigured,
    Tls,
}

/// As in etcd's client, a socket's path follows `unix:` or `unix://`, and may be relative.
fn parse(server: &str) -> Option<(Address, Security)> {
    let (scheme, rest) = server.split_once(':')?;
    let scheme = scheme.to_ascii_lowercase();
    let security = match scheme.as_str() {
        "http" => Security::Plain,
        "unix" => Security::TlsIfConfigured,
        "https" | "unixs" => Security::Tls,
        _ => return None,
    };
    if scheme.starts_with("unix") {
        let path = Path::new(rest.strip_prefix("//").unwrap_or(rest));
        return path
            .file_name()
            .map(|_| (Address::Unix(path.to_owned()), security));
    }
    let uri: Uri = server.parse().ok()?;
    let host = uri.host()?.trim_matches(['[', ']']).to_owned();
    Some((Address::Tcp(host, uri.port_u16().unwrap_or(2379)), security))
}

impl Address {
    fn authority(&self) -> String {
        match self {
            Self::Tcp(host, port) if host.contains(':') => format!("[{host}]:{port}"),
            Self::Tcp(host, port) => format!("{host}:{port}"),
            Self::Unix(_) => "localhost".to_owned(),
        }
    }

    /// The name that the store's certificate must have. For a socket it is the file's name, without a `:port`.
    fn server_name(&self) -> &str {
        match self {
            Self::Tcp(host, _) => host.as_str(),
            Self::Unix(path) => {
                let name = path
                    .file_name()
                    .and_then(|name| name.to_str())
                    .unwrap_or_default();
                name.rsplit_once(':').map_or(name, |(host, _)| host)
            }
        }
    }
}

/// How one endpoint is reached.
struct Target {
    url: String,
    address: Address,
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
        let stream = connect(&self.address, self.secure.clone()).await?;
        let mut second = Some(connect(&self.address, self.secure.clone()).await?);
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

async fn connect(address: &Address, secure: Option<TlsConnector>) -> io::Result<TokioIo<Box<dyn Io>>> {
    let stream: Box<dyn Io> = match address {
        Address::Tcp(host, port) => {
            let stream = keelson_base::dial::connect((host.as_str(), *port)).await?;
            stream.set_nodelay(true)?;
            Box::new(stream)
        }
        // A store that has stopped may have removed its socket.
        Address::Unix(path) => Box::new(UnixStream::connect(path).await.map_err(refused)?),
    };
    let Some(connector) = secure else {
        return Ok(TokioIo::new(stream));
    };
    let name = ServerName::try_from(address.server_name().to_owned()).map_err(io::Error::other)?;
    Ok(TokioIo::new(Box::new(connector.connect(name, stream).await?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hosts_and_sockets() {
        let unix = |path: &str| Address::Unix(path.into());
        for (url, address, security, name) in [
            (
                "http://a",
                Address::Tcp("a".to_owned(), 2379),
                Security::Plain,
                "a",
            ),
            (
                "https://[::1]:1",
                Address::Tcp("::1".to_owned(), 1),
                Security::Tls,
                "::1",
            ),
            ("unix:///run/db", unix("/run/db"), Security::TlsIfConfigured, "db"),
            ("unix:run/db", unix("run/db"), Security::TlsIfConfigured, "db"),
            (
                "unixs://localhost:2379",
                unix("localhost:2379"),
                Security::Tls,
                "localhost",
            ),
        ] {
            assert_eq!(address.server_name(), name);
            assert_eq!(parse(url), Some((address, security)), "{url}");
        }
        for url in ["unix://", "unix:///", "ftp://a", "a:2379", "http://"] {
            assert_eq!(parse(url), None, "{url}");
        }
    }

    #[tokio::test]
    async fn missing_socket_counts_as_a_refused_connection() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let address = Address::Unix(path.clone());
        let error = connect(&address, None).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let _listener = tokio::net::UnixListener::bind(path).unwrap();
        assert!(connect(&address, None).await.is_ok());
    }
}
