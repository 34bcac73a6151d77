//! `kube::Client` over HTTP/2, from a kubeconfig or from inside a pod.
//!
//! kube's own stack speaks HTTP/1.1, so that each watch costs a TLS connection on both sides. This one
//! multiplexes. When the client certificate or its key changes on disk, requests from then on use a new
//! connection with the new certificate; streams that are open end on the old one.
//!
//! Left out: protocol upgrades (exec, attach and port-forward need HTTP/1.1), and proxies.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use http::{HeaderValue, Method, Request, Response, Uri};
use hyper::rt::Timer;
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_util::client::legacy::{Client as HyperClient, Error as HyperError};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keelson_base::dial::Connector;
use keelson_base::headers::{DELIVERY, SHARED_DELIVERY};
use keelson_base::listener::{HEADER_LIST_BYTES_MAX, HEADERS_MAX};
use keelson_base::tls::{self, LOW_PRIORITY_PROTOCOL, ServerRoots};
use kube::client::{Body, ClientBuilder, ConfigExt, RustlsTlsError};
use parking_lot::Mutex;
use tower::{Service, ServiceBuilder};

use crate::config::{certificate_files, with_current_certificate};
pub use crate::config::{load_config, load_config_at};
use crate::distant_times::{self, Mended};
use crate::gzip::Decompressed;
use crate::shared_dial::SharedDial;
use crate::token_file::TokenFile;
use crate::watch_epochs::Epochs;
use crate::watch_spreading::{Placed, Slot, Watches};
use crate::{limits, metrics, selection};

/// Why no client could be made.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The kubeconfig's certificates cannot be loaded.
    #[error("cannot load kubeconfig {path}")]
    Kubeconfig {
        /// The file.
        path: PathBuf,
        /// What kube says.
        #[source]
        source: Box<kube::config::KubeconfigError>,
    },
    /// The kubeconfig is missing or malformed.
    #[error("cannot load kubeconfig {path}")]
    InvalidKubeconfig {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: tower::BoxError,
    },
    /// The token file is unreadable or holds no token.
    #[error("cannot read a token from {path}")]
    TokenFile {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// No kubeconfig was named and this is not a pod.
    #[error("no kubeconfig given and the in-cluster configuration cannot be loaded")]
    InCluster(#[source] Box<kube::config::InClusterError>),
    /// Certificates, keys or tokens named by the configuration cannot be used.
    #[error("cannot use the credentials of the client configuration")]
    Credentials(#[source] Box<kube::Error>),
    /// The server name to check certificates against is not one.
    #[error("tls-server-name {0:?} is not a DNS name or an IP address")]
    ServerName(String),
    /// `--master` is no address.
    #[error("--master {0:?} is not a server address: use https://HOST:PORT")]
    Address(String),
    /// The user agent holds bytes a header may not.
    #[error("user agent {0:?} cannot be a header value")]
    UserAgent(String),
}

/// A client for the kubeconfig at `kubeconfig` (`None`: the pod's service account), named by `user_agent`
/// in the server's logs and managedFields.
pub async fn connect(kubeconfig: Option<&Path>, user_agent: &str) -> Result<kube::Client, ConnectError> {
    connect_config(load_config(kubeconfig).await?, user_agent)
}

/// A client for a configuration at hand. Each call makes a connection of its own.
pub fn connect_config(config: kube::Config, user_agent: &str) -> Result<kube::Client, ConnectError> {
    Connection::new(config, user_agent)?.client(None)
}

/// As [`connect_config`], for a program that runs on every node and can wait for the API server longer than a kubelet.
///
/// Its connections have [low priority](LOW_PRIORITY_PROTOCOL) at Keelson's server. Its watches of all Nodes or
/// EndpointSlices may lag by a few seconds in a large cluster, and omit the versions that later ones have replaced.
pub fn connect_node_program(config: kube::Config, user_agent: &str) -> Result<kube::Client, ConnectError> {
    Connection::with_role(config, user_agent, Role::NodeProgram)?.client(None)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Ordinary,
    NodeProgram,
}

/// The value of an Authorization header that changes while clients use it.
pub type Token = Arc<Mutex<HeaderValue>>;

/// A connection that several clients share, each with a token of its own.
#[derive(Clone)]
pub struct Connection {
    transport: Transport,
    agent: HeaderValue,
}

impl Connection {
    /// Does not connect yet; for use with tokens `config` should name no client certificate, which would win.
    pub fn new(config: kube::Config, user_agent: &str) -> Result<Self, ConnectError> {
        Self::with_role(config, user_agent, Role::Ordinary)
    }

    fn with_role(config: kube::Config, user_agent: &str, role: Role) -> Result<Self, ConnectError> {
        keelson_base::tls::install_provider();
        let agent =
            HeaderValue::from_str(user_agent).map_err(|_| ConnectError::UserAgent(user_agent.to_owned()))?;
        Ok(Self {
            transport: Transport::new(config, role)?,
            agent,
        })
    }

    /// A client that sends `token` as its Authorization, or what the configuration says.
    pub fn client(&self, token: Option<Token>) -> Result<kube::Client, ConnectError> {
        let mut config = self.transport.shared.config.clone();
        config
            .headers
            .push((http::header::USER_AGENT, self.agent.clone()));
        let credentials = |e| ConnectError::Credentials(Box::new(e));
        let token_file = config
            .auth_info
            .token_file
            .as_ref()
            .filter(|_| token.is_none() && config.auth_info.token.is_none());
        let token_file = token_file
            .map(|path| TokenFile::open(path.into()).map(Arc::new))
            .transpose()?;
        let auth = match (&token, &token_file) {
            (None, None) => config.auth_layer().map_err(credentials)?,
            _ => None,
        };
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(auth)
            .layer(config.extra_headers_layer().map_err(credentials)?)
            .map_request(move |mut request: Request<Body>| {
                let from_file = || token_file.as_ref().map(|file| file.header(Instant::now()));
                if let Some(value) = token
                    .as_ref()
                    .map(|token| token.lock().clone())
                    .or_else(from_file)
                {
                    request.headers_mut().insert(http::header::AUTHORIZATION, value);
                }
                request
            })
            .map_err(tower::BoxError::from)
            .service(self.transport.clone());
        Ok(ClientBuilder::new(service, config.default_namespace).build())
    }
}

type Pool = HyperClient<SharedDial<HttpsConnector<Connector>>, Body>;
type Answer = Response<Mended<Decompressed<Placed>>>;

/// The connection pool, replaced when its certificate files change.
#[derive(Clone)]
struct Transport {
    shared: Arc<Shared>,
}

struct Shared {
    config: kube::Config,
    role: Role,
    files: Vec<PathBuf>,
    /// Guards the choice of the pool; held for a clone, or while the files are read again.
    current: Mutex<Current>,
    epochs: Mutex<Epochs>,
}

struct Current {
    /// One for requests and the first watches, and others as there are more.
    pools: Vec<Pool>,
    watched: Watches,
    modified: Vec<Option<SystemTime>>,
    checked: Instant,
}

impl Transport {
    fn new(config: kube::Config, role: Role) -> Result<Self, ConnectError> {
        let files = certificate_files(&config.auth_info);
        let current = Current {
            pools: vec![pool(&config, role)?],
            watched: Watches::default(),
            modified: modified(&files),
            checked: Instant::now(),
        };
        Ok(Self {
            shared: Arc::new(Shared {
                config,
                role,
                files,
                current: Mutex::new(current),
                epochs: Mutex::default(),
            }),
        })
    }

    fn pool(&self, request: &Request<Body>) -> (Pool, Option<Slot>) {
        let shared = &self.shared;
        let mut current = shared.current.lock();
        if !shared.files.is_empty() && current.checked.elapsed() >= limits::CERTIFICATE_CHECK_PERIOD {
            current.checked = Instant::now();
            let modified = modified(&shared.files);
            if modified != current.modified {
                match pool(&shared.config, shared.role) {
                    Ok(pool) => {
                        tracing::info!("client certificate changed; connecting with the new one");
                        current.pools = vec![pool];
                        current.modified = modified;
                    }
                    Err(error) => tracing::warn!(
                        error = keelson_base::error::chain(&error),
                        "client certificate changed but cannot be used yet; keeping the old one"
                    ),
                }
            }
        }
        current.choose(request, shared)
    }
}

impl Current {
    fn choose(&mut self, request: &Request<Body>, shared: &Shared) -> (Pool, Option<Slot>) {
        let slot = selection::is_watch(request.uri()).then(|| self.watched.open());
        let at = slot.as_ref().map_or(0, |slot| slot.connection);
        while self.pools.len() <= at {
            match pool(&shared.config, shared.role) {
                Ok(pool) => self.pools.push(pool),
                Err(error) => {
                    tracing::warn!(
                        error = keelson_base::error::chain(&error),
                        "cannot open another connection for watches"
                    );
                    break;
                }
            }
        }
        (self.pools[at.min(self.pools.len() - 1)].clone(), slot)
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Answer;
    type Error = HyperError;
    type Future = Pin<Box<dyn Future<Output = Result<Answer, HyperError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HyperError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let shared = self.shared.clone();
        let is_shared = shared.role == Role::NodeProgram && request.method() == Method::GET;
        if is_shared {
            let value = HeaderValue::from_static(SHARED_DELIVERY);
            request.headers_mut().insert(DELIVERY, value);
        }
        let watch = shared.epochs.lock().prepare(&mut request);
        let ((pool, slot), start) = (self.pool(&request), Instant::now());
        let (method, is_typed) = (request.method().clone(), distant_times::is_typed(&request));
        let host = request.uri().authority().map(|host| host.as_str().to_owned());
        Box::pin(async move {
            let answer = pool.request(request).await;
            if let (Some(watch), Ok(answer)) = (watch, &answer) {
                shared.epochs.lock().record(watch, answer.headers());
            }
            let code = answer.as_ref().ok().map(|answer| answer.status().as_u16());
            metrics::answered(&method, &host.unwrap_or_default(), code, start.elapsed());
            let answer = answer?.map(|body| Placed::new(body, slot));
            Ok(Mended::response(
                Decompressed::response(answer, is_shared),
                is_typed,
            ))
        })
    }
}

fn modified(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    files
        .iter()
        .map(|path| std::fs::metadata(path).and_then(|m| m.modified()).ok())
        .collect()
}

fn pool(config: &kube::Config, role: Role) -> Result<Pool, ConnectError> {
    pool_with_clock(config, role, TokioTimer::new())
}

fn pool_with_clock(
    config: &kube::Config,
    role: Role,
    clock: impl Timer + Clone + Send + Sync + 'static,
) -> Result<Pool, ConnectError> {
    let mut client = HyperClient::builder(TokioExecutor::new());
    client
        .timer(TokioTimer::new())
        .http1_max_headers(HEADERS_MAX)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .pool_timer(clock)
        .pool_idle_timeout(Duration::from_secs(90));
    if is_https(&config.cluster_url) {
        client
            .pool_idle_timeout(limits::HTTP2_POOL_TIMEOUT)
            .http2_keep_alive_interval(limits::PING_AFTER_IDLE)
            .http2_keep_alive_timeout(limits::PING_TIMEOUT)
            .http2_max_send_buf_size(64 * 1024);
    }
    Ok(client.build(SharedDial::new(connector(config, role)?)))
}

fn connector(config: &kube::Config, role: Role) -> Result<HttpsConnector<Connector>, ConnectError> {
    let mut tls = tls_config(config)?;
    tls.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    if role == Role::NodeProgram {
        tls.alpn_protocols.push(LOW_PRIORITY_PROTOCOL.into());
    }
    let names: Arc<dyn ResolveServerName + Send + Sync> = match &config.tls_server_name {
        Some(name) => {
            let parsed = name.clone().try_into();
            let parsed = parsed.map_err(|_| ConnectError::ServerName(name.clone()))?;
            Arc::new(FixedServerNameResolver::new(parsed))
        }
        None => Arc::new(DefaultServerNameResolver::default()),
    };
    let tcp = Connector::new(limits::CONNECT_TIMEOUT);
    Ok(HttpsConnector::new(tcp, tls, false, names))
}

/// kube loads the client's certificate. The server is verified as in all other clients.
fn tls_config(config: &kube::Config) -> Result<rustls::ClientConfig, ConnectError> {
    let unusable = |error: kube::Error| ConnectError::Credentials(Box::new(error));
    let mut current = with_current_certificate(config)?;
    // Without a CA, kube loads the system's, and fails on a host that has none.
    current.root_cert.get_or_insert_default();
    let loaded = current.rustls_client_config().map_err(unusable)?;
    if config.accept_invalid_certs || !is_https(&config.cluster_url) {
        return Ok(loaded);
    }
    let verifying = match (&config.root_cert_file, &config.root_cert) {
        (Some(file), _) => tls::client_config(file, None),
        (None, Some(bundle)) => match ServerRoots::new(bundle.iter().cloned().map(Into::into).collect()) {
            Some(roots) => tls::client_config_for(roots, None),
            // With an empty bundle, kube's verifier trusts no server.
            None => return Ok(loaded),
        },
        (None, None) => tls::client_config_for(ServerRoots::system(), None),
    };
    let mut verifying = verifying.map_err(|error| {
        unusable(kube::Error::RustlsTls(RustlsTlsError::AddRootCertificate(
            error.into(),
        )))
    })?;
    verifying.client_auth_cert_resolver = loaded.client_auth_cert_resolver;
    Ok(verifying)
}

fn is_https(url: &Uri) -> bool {
    url.scheme() == Some(&http::uri::Scheme::HTTPS)
}

#[cfg(test)]
mod tests;
