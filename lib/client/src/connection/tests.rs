//! Clients against servers on loopback.

use std::convert::Infallible;
use std::io::Write;

use futures::future::join_all;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::rt::Sleep;
use hyper_util::client::legacy::connect::HttpInfo;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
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

/// The ALPN names that each client has offered.
type Hellos = Arc<Mutex<Vec<Vec<Vec<u8>>>>>;

/// Starts a server with a certificate as `openssl req -x509` makes it. Returns its URL and that certificate.
async fn start_server() -> (String, rcgen::Certificate) {
    start_server_for("h2", Hellos::default()).await
}

async fn start_server_for(protocol: &str, hellos: Hellos) -> (String, rcgen::Certificate) {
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
    tls.alpn_protocols.push(protocol.into());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(serve(listener, Arc::new(tls), hellos));
    (url, certificate)
}

async fn get(config: &kube::Config) -> Result<(), HyperError> {
    let request = Request::get(config.cluster_url.clone()).body(Body::empty());
    pool(config, Role::Ordinary)
        .unwrap()
        .request(request.unwrap())
        .await
        .map(drop)
}

async fn serve(listener: TcpListener, tls: Arc<ServerConfig>, hellos: Hellos) {
    while let Ok((tcp, _)) = listener.accept().await {
        let start = tokio_rustls::LazyConfigAcceptor::new(Default::default(), tcp)
            .await
            .unwrap();
        let offered = start.client_hello().alpn().unwrap().map(Vec::from).collect();
        hellos.lock().push(offered);
        let Ok(stream) = start.into_stream(tls.clone()).await.map(TokioIo::new) else {
            continue;
        };
        let service = hyper::service::service_fn(async |request| Ok::<_, Infallible>(respond(&request)));
        let server = auto::Builder::new(TokioExecutor::new());
        tokio::spawn(async move { server.serve_connection(stream, service).await });
    }
}

/// The body says which delivery the request has asked for.
fn respond(request: &Request<hyper::body::Incoming>) -> Response<Full<Bytes>> {
    let Some(delivery) = request.headers().get(DELIVERY) else {
        return Response::new("plain".into());
    };
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    encoder.write_all(delivery.as_bytes()).unwrap();
    let response = Response::builder().header("content-encoding", "gzip");
    response.body(encoder.finish().unwrap().into()).unwrap()
}

fn trusting(url: &str) -> kube::Config {
    let mut config = kube::Config::new(url.parse().unwrap());
    config.accept_invalid_certs = true;
    config
}

async fn read_at_once(client: &kube::Client, count: usize) -> Vec<kube::Result<String>> {
    join_all((0..count).map(|_| client.request_text(Request::get("/").body(Vec::new()).unwrap()))).await
}

#[tokio::test]
async fn concurrent_requests_share_one_handshake() {
    let hellos = Hellos::default();
    let (url, _) = start_server_for("h2", hellos.clone()).await;
    let client = connect_config(trusting(&url), "test").unwrap();
    for answer in read_at_once(&client, 30).await {
        assert_eq!(answer.unwrap(), "plain");
    }
    assert_eq!(*hellos.lock(), [[&b"h2"[..], b"http/1.1"]]);
}

#[tokio::test]
async fn concurrent_requests_reach_a_server_without_http2() {
    let (url, _) = start_server_for("http/1.1", Hellos::default()).await;
    let client = connect_config(trusting(&url), "test").unwrap();
    for answer in read_at_once(&client, 5).await {
        assert_eq!(answer.unwrap(), "plain");
    }
}

#[tokio::test]
async fn concurrent_requests_share_the_cause_of_a_failure() {
    let client = connect_config(trusting("https://127.0.0.1:1"), "test").unwrap();
    for answer in read_at_once(&client, 5).await {
        let text = keelson_base::error::chain(&answer.unwrap_err());
        assert!(text.contains("Connection refused"), "{text}");
    }
}

#[tokio::test]
async fn node_program_asks_for_low_priority_and_shared_delivery() {
    let hellos = Hellos::default();
    let (url, _) = start_server_for("h2", hellos.clone()).await;
    let client = connect_node_program(trusting(&url), "test").unwrap();
    assert_eq!(read_at_once(&client, 1).await.remove(0).unwrap(), "shared");
    assert_eq!(
        *hellos.lock(),
        [[&b"h2"[..], b"http/1.1", b"keelson-low-priority"]]
    );
}

#[tokio::test]
async fn renews_a_watch_on_the_same_connection() {
    const WATCH_TIMEOUT: Duration = Duration::from_secs(295);
    let (url, _) = start_server().await;
    let config = trusting(&url);
    let clock = ManualClock(Arc::new(Mutex::new(Instant::now())));
    let pool = pool_with_clock(&config, Role::Ordinary, clock.clone()).unwrap();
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
    assert!(
        pool(
            &kube::Config::new("http://127.0.0.1:1".parse().unwrap()),
            Role::Ordinary
        )
        .is_ok()
    );
    let mut config = kube::Config::new(url.parse().unwrap());
    let text = keelson_base::error::chain(&get(&config).await.unwrap_err());
    assert!(
        text.contains("the system has no trusted CA certificates"),
        "{text}"
    );
    config.accept_invalid_certs = true;
    get(&config).await.unwrap();
}
