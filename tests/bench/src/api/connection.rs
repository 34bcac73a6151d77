//! Connections to the API server of a kubeconfig: HTTP/2 with windows as wide as client-go's, or HTTP/1.1.
//!
//! Left out: credentials other than a client certificate.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::FutureExt;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use kube::client::ConfigExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// Go's windows: 4 MiB of each stream, 1 GiB of a connection.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;
/// A worker's programs ping a connection that has been silent for this long.
const PING_AFTER_IDLE: Duration = Duration::from_secs(30);
/// How long a worker's balancer keeps the connections to a server that it has left.
const DRAIN: Duration = Duration::from_millis(500);
/// The loopback address of the first worker.
const FIRST_WORKER: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

/// JSON, as most clients ask for it.
pub const JSON: &str = "application/json";
pub const MERGE: &str = "application/merge-patch+json";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";

/// Where the cluster is; the TLS configuration says who we are.
#[derive(Clone)]
pub struct Cluster {
    /// Only a worker's balancer changes it.
    pub address: watch::Receiver<String>,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
    /// The number of the simulated worker that connects.
    worker: Option<u32>,
    /// Whether it asks for a handshake of low priority and for shared delivery.
    pub is_node_program: bool,
}

impl Cluster {
    pub async fn load(kubeconfig: &Path) -> anyhow::Result<Self> {
        let config = keelson_client::load_config(Some(kubeconfig)).await?;
        let url = &config.cluster_url;
        let host = url.host().context("the kubeconfig's server has no host")?;
        let port = url.port_u16().unwrap_or(443);
        let bare = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = config.tls_server_name.clone().unwrap_or(bare);
        let mut tls = config
            .rustls_client_config()
            .context("use the kubeconfig's certificates")?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            address: watch::channel(format!("{host}:{port}")).1,
            name: ServerName::try_from(name).context("the server's name")?,
            tls: Arc::new(tls),
            worker: None,
            is_node_program: false,
        })
    }

    /// The same cluster as a program on a worker reaches it. Without `tls`, it keeps these credentials.
    pub fn for_worker(&self, number: usize, tls: Option<ClientConfig>, is_node_program: bool) -> Self {
        let mut tls = tls.map_or_else(|| self.tls.clone(), Arc::new);
        if is_node_program {
            let protocols = &mut Arc::make_mut(&mut tls).alpn_protocols;
            protocols.push(keelson_base::tls::LOW_PRIORITY_PROTOCOL.to_vec());
        }
        Self {
            address: self.address.clone(),
            name: self.name.clone(),
            tls,
            worker: Some(number as u32),
            is_node_program,
        }
    }

    /// The same cluster at one of its API servers.
    pub fn at(&self, server: &str) -> Self {
        Self {
            address: watch::channel(server.to_owned()).1,
            ..self.clone()
        }
    }

    /// The same cluster without credentials, and without a session to resume.
    pub fn anonymous(&self) -> anyhow::Result<Self> {
        let mut tls = keelson_base::any_server_config(None)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self {
            address: self.address.clone(),
            name: self.name.clone(),
            tls: Arc::new(tls),
            worker: self.worker,
            is_node_program: false,
        })
    }

    /// On loopback each worker has its own address, because one address has only 28,000 ports.
    async fn dial(&self, address: &str) -> std::io::Result<TcpStream> {
        match (self.worker, address.parse::<SocketAddr>()) {
            (Some(number), Ok(server)) if server.is_ipv4() && server.ip().is_loopback() => {
                let socket = TcpSocket::new_v4()?;
                let own = Ipv4Addr::from_bits(FIRST_WORKER.to_bits() + number);
                socket.bind(SocketAddr::from((own, 0)))?;
                socket.connect(server).await
            }
            _ => TcpStream::connect(address).await,
        }
    }

    async fn handshake(
        &self,
        address: &str,
        tls: Arc<ClientConfig>,
    ) -> anyhow::Result<TokioIo<TlsStream<TcpStream>>> {
        let stream = self.dial(address).await;
        let stream = stream.with_context(|| format!("connect to {address}"))?;
        stream.set_nodelay(true)?;
        let stream = TlsConnector::from(tls)
            .connect(self.name.clone(), stream)
            .await
            .with_context(|| format!("TLS with {address}"))?;
        Ok(TokioIo::new(stream))
    }

    /// A connection of its own. It ends when a worker's balancer leaves the server.
    pub async fn connect(&self) -> anyhow::Result<Connection> {
        let mut choice = self.address.clone();
        let address = choice.borrow_and_update().clone();
        let mut switched = Box::pin(async move {
            match choice.changed().await {
                Ok(()) => tokio::time::sleep(DRAIN).await,
                Err(_) => std::future::pending().await,
            }
        });
        let stream = tokio::select! {
            stream = self.handshake(&address, self.tls.clone()) => stream?,
            () = &mut switched => bail!(std::io::Error::from(ErrorKind::ConnectionReset)),
        };
        let (sender, connection) = http2::Builder::new(Until(switched.shared()))
            .timer(TokioTimer::new())
            .keep_alive_interval(self.worker.map(|_| PING_AFTER_IDLE))
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(stream)
            .await?;
        // Its error also fails the requests on it.
        tokio::spawn(connection);
        Ok(Connection {
            sender: Sender::Http2(sender),
            authority: address.into(),
        })
    }

    /// A connection that carries one request at a time.
    pub async fn connect_http1(&self) -> anyhow::Result<Connection> {
        let (mut tls, address) = (ClientConfig::clone(&self.tls), self.address.borrow().clone());
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let (sender, connection) = http1::handshake(self.handshake(&address, Arc::new(tls)).await?).await?;
        tokio::spawn(connection);
        Ok(Connection {
            sender: Sender::Http1(Arc::new(Mutex::new(sender))),
            authority: address.into(),
        })
    }

    pub async fn connect_many(&self, count: usize) -> anyhow::Result<Vec<Connection>> {
        let mut connections = Vec::with_capacity(count);
        for _ in 0..count.max(1) {
            connections.push(self.connect().await?);
        }
        Ok(connections)
    }
}

/// Runs hyper's tasks for a connection until a future ends. Dropping them closes the socket.
#[derive(Clone)]
struct Until<E>(E);

impl<E, F> hyper::rt::Executor<F> for Until<E>
where
    E: Future<Output = ()> + Clone + Send + 'static,
    F: Future + Send + 'static,
{
    fn execute(&self, task: F) {
        let end = self.0.clone();
        tokio::spawn(async move {
            tokio::select! {
                _ = task => {}
                () = end => {}
            }
        });
    }
}

/// A connection; clones share it.
#[derive(Clone)]
pub struct Connection {
    sender: Sender,
    authority: Arc<str>,
}

#[derive(Clone)]
enum Sender {
    Http1(Arc<Mutex<http1::SendRequest<Full<Bytes>>>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Connection {
    /// Sends a request and returns the head of its answer.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(method)
            .header(header::USER_AGENT, "keelson-bench/1");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = Full::new(body);
        match self.sender.clone() {
            Sender::Http1(sender) => {
                let request = request
                    .uri(path)
                    .header(header::HOST, &*self.authority)
                    .body(body)?;
                let mut sender = sender.lock().await;
                sender.ready().await.context("the connection is closed")?;
                let response = sender.send_request(request).await?;
                Ok(response)
            }
            Sender::Http2(mut sender) => {
                let request = request
                    .uri(format!("https://{}{path}", self.authority))
                    .body(body)?;
                sender.ready().await.context("the connection is closed")?;
                Ok(sender.send_request(request).await?)
            }
        }
    }

    /// Opens a GET whose answer must be 200.
    pub async fn open(&self, path: &str, accept: &str) -> anyhow::Result<Incoming> {
        let response = self
            .send(Method::GET, path, &[("accept", accept)], Bytes::new())
            .await?;
        if response.status() != StatusCode::OK {
            bail!("GET {path}: {}", refusal(response).await);
        }
        Ok(response.into_body())
    }

    /// Reads an object or a list.
    pub async fn get(&self, path: &str) -> anyhow::Result<serde_json::Value> {
        let body = self.open(path, JSON).await?.collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }

    /// Sends a request, throws the answer's body away and returns its length.
    pub async fn run(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> anyhow::Result<usize> {
        let response = self.send(method.clone(), path, headers, body).await?;
        if !response.status().is_success() {
            bail!("{method} {path}: {}", refusal(response).await);
        }
        length(response.into_body()).await
    }

    pub async fn merge(&self, path: &str, patch: &serde_json::Value) -> anyhow::Result<()> {
        let body = patch.to_string().into();
        self.run(Method::PATCH, path, &[("content-type", MERGE)], body)
            .await
            .map(drop)
    }

    /// Creates an object; one that exists already is as good.
    pub async fn ensure(&self, path: &str, body: Bytes) -> anyhow::Result<()> {
        let headers = [("content-type", JSON)];
        let response = self.send(Method::POST, path, &headers, body).await?;
        if response.status().is_success() || response.status() == StatusCode::CONFLICT {
            length(response.into_body()).await?;
            return Ok(());
        }
        bail!("POST {path}: {}", refusal(response).await)
    }
}

/// Counts a body's bytes.
pub async fn length(mut body: Incoming) -> anyhow::Result<usize> {
    let mut total = 0;
    while let Some(frame) = body.frame().await {
        total += frame?.data_ref().map_or(0, Bytes::len);
    }
    Ok(total)
}

/// The status and the start of what the server says about it.
pub async fn refusal(response: Response<Incoming>) -> String {
    let status = response.status();
    let text = response.into_body().collect().await;
    let text = text.map(|whole| whole.to_bytes()).unwrap_or_default();
    let shown = &text[..text.len().min(300)];
    format!("{status}: {}", String::from_utf8_lossy(shown))
}
