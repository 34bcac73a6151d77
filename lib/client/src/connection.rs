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

use http::{HeaderValue, Request, Response, Uri};
use hyper::rt::Timer;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{Client as HyperClient, Error as HyperError};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use keelson_base::dial::Connector;
use keelson_base::listener::{HEADER_LIST_BYTES_MAX, HEADERS_MAX};
use keelson_base::tls::{self, ServerRoots};
use kube::client::{Body, ClientBuilder, ConfigExt, RustlsTlsError};
use parking_lot::Mutex;
use tower::{Service, ServiceBuilder};

use crate::config::{certificate_files, with_current_certificate};
pub use crate::config::{load_config, load_config_at};
use crate::distant_times::{self, Mended};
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
        keelson_base::tls::install_provider();
        let agent =
            HeaderValue::from_str(user_agent).map_err(|_| ConnectError::UserAgent(user_agent.to_owned()))?;
        Ok(Self {
            transport: Transport::new(config)?,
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

type Pool = HyperClient<HttpsConnector<Connector>, Body>;

/// The connection pool, replaced when its certificate files change.
#[derive(Clone)]
struct Transport {
    shared: Arc<Shared>,
}

struct Shared {
    config: kube::Config,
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
    fn new(config: kube::Config) -> Result<Self, ConnectError> {
        let files = certificate_files(&config.auth_info);
        let current = Current {
            pools: vec![pool(&config)?],
            watched: Watches::default(),
            modified: modified(&files),
            checked: Instant::now(),
        };
        Ok(Self {
            shared: Arc::new(Shared {
                config,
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
                match pool(&shared.config) {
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
        current.choose(request, &shared.config)
    }
}

impl Current {
    fn choose(&mut self, request: &Request<Body>, config: &kube::Config) -> (Pool, Option<Slot>) {
        let slot = selection::is_watch(request.uri()).then(|| self.watched.open());
        let at = slot.as_ref().map_or(0, |slot| slot.connection);
        while self.pools.len() <= at {
            match pool(config) {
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
    type Response = Response<Mended<Placed>>;
    type Error = HyperError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Mended<Placed>>, HyperError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HyperError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let shared = self.shared.clone();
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
            Ok(Mended::response(
                answer?.map(|body| Placed::new(body, slot)),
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

fn pool(config: &kube::Config) -> Result<Pool, ConnectError> {
    pool_with_clock(config, TokioTimer::new())
}

fn pool_with_clock(
    config: &kube::Config,
    clock: impl Timer + Clone + Send + Sync + 'static,
) -> Result<Pool, ConnectError> {
    let mut builder = hyper_rustls::HttpsConnectorBuilder::new()
        .with_tls_config(tls_config(config)?)
        .https_or_http();
    if let Some(name) = &config.tls_server_name {
        let parsed = name
            .clone()
            .try_into()
            .map_err(|_| ConnectError::ServerName(name.clone()))?;
        builder = builder.with_server_name_resolver(hyper_rustls::FixedServerNameResolver::new(parsed));
    }
    let tcp = Connector::new(limits::CONNECT_TIMEOUT);
    let connector = builder.enable_all_versions().wrap_connector(tcp);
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
    Ok(client.build(connector))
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
mod tests {
    use std::convert::Infallible;

    use hyper::rt::Sleep;
    use hyper::server::conn::http2;
    use hyper_util::client::legacy::connect::HttpInfo;
    use hyper_util::rt::TokioIo;
    use tokio::net::TcpListener;
    use tokio_rustls::rustls::ServerConfig;

    use super::*;

    #[derive(Clone)]
    struct ManualClock(Arc<Mutex<Instant>>);

    impl Timer for ManualClock {
        fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
            TokioTimer::new().sleep(duration)
        }

        fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
            TokioTimer::new().sleep_until(deadline)
        }

        fn now(&self) -> Instant {
            *self.0.lock()
        }
    }

    /// Starts a server with a certificate as `openssl req -x509` makes it. Returns its URL and that certificate.
    async fn start_server() -> (String, rcgen::Certificate) {
        keelson_base::tls::install_provider();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let mut tls = ServerConfig::builder_with_provider(keelson_base::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key.into())
            .unwrap();
        tls.alpn_protocols.push(b"h2".into());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(serve_http2(listener, Arc::new(tls).into()));
        (url, certificate)
    }

    async fn get(config: &kube::Config) -> Result<(), HyperError> {
        let request = Request::get(config.cluster_url.clone()).body(Body::empty());
        pool(config).unwrap().request(request.unwrap()).await.map(drop)
    }

    async fn serve_http2(listener: TcpListener, acceptor: tokio_rustls::TlsAcceptor) {
        while let Ok((tcp, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(tcp).await.map(TokioIo::new) else {
                continue;
            };
            let respond = |_| async { Ok::<_, Infallible>(Response::new(String::new())) };
            let service = hyper::service::service_fn(respond);
            tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service));
        }
    }

    #[tokio::test]
    async fn renews_a_watch_on_the_same_connection() {
        const WATCH_TIMEOUT: Duration = Duration::from_secs(295);
        let (url, _) = start_server().await;
        let mut config = kube::Config::new(url.parse().unwrap());
        config.accept_invalid_certs = true;
        let clock = ManualClock(Arc::new(Mutex::new(Instant::now())));
        let pool = pool_with_clock(&config, clock.clone()).unwrap();
        let local_address = async || {
            let request = Request::get(&url).body(Body::empty()).unwrap();
            let response = pool.request(request).await.unwrap();
            response.extensions().get::<HttpInfo>().unwrap().local_addr()
        };
        let first = local_address().await;
        for _ in 0..5 {
            *clock.0.lock() += WATCH_TIMEOUT;
            assert_eq!(local_address().await, first);
        }
    }

    #[tokio::test]
    async fn accepts_a_server_whose_certificate_is_the_ca() {
        let ((url, own), (_, other)) = (start_server().await, start_server().await);
        let mut config = kube::Config::new(url.parse().unwrap());
        config.root_cert = Some(vec![other.der().to_vec()]);
        assert!(get(&config).await.is_err());
        config.root_cert = Some(vec![own.der().to_vec()]);
        get(&config).await.unwrap();

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), own.pem()).unwrap();
        (config.root_cert, config.root_cert_file) = (None, Some(file.path().to_owned()));
        get(&config).await.unwrap();
        config.tls_server_name = Some("other.test".to_owned());
        assert!(get(&config).await.is_err());
    }

    /// Runs itself again in a process that finds no system CA.
    #[tokio::test]
    async fn needs_system_roots_only_to_verify_a_server() {
        if std::env::var_os("SSL_CERT_FILE").is_none_or(|file| file != "/dev/null") {
            let child = std::process::Command::new(std::env::current_exe().unwrap())
                .arg("needs_system_roots_only_to_verify_a_server")
                .env("SSL_CERT_FILE", "/dev/null")
                .env_remove("SSL_CERT_DIR")
                .output();
            let report = String::from_utf8(child.unwrap().stdout).unwrap();
            return assert!(report.contains("ok. 1 passed"), "{report}");
        }
        let (url, _) = start_server().await;
        assert!(pool(&kube::Config::new("http://127.0.0.1:1".parse().unwrap())).is_ok());
        let mut config = kube::Config::new(url.parse().unwrap());
        let text = keelson_base::error::chain(&get(&config).await.unwrap_err());
        assert!(
            text.contains("the system has no trusted CA certificates"),
            "{text}"
        );
        config.accept_invalid_certs = true;
        get(&config).await.unwrap();
    }
}
