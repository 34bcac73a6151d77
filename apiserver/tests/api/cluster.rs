//! A store and an API server of a test's own, and a client that speaks plain HTTP to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Parser;
use futures::{StreamExt, TryStreamExt};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_base::{Shutdown, tls};
use keelson_proto::etcd::etcdserverpb as pb;
pub use keelson_testkit::free_port;
use kube_apiserver::options::Options;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Between two looks at whether something is up.
const POLL: Duration = Duration::from_millis(20);
/// How long that may take on a busy machine.
const START: Duration = Duration::from_secs(120);

/// How long a watcher waits for its next event.
const EVENT: Duration = Duration::from_secs(20);

/// The server's certificate, which its clients trust.
const CERTIFICATE: &str = "tls.crt";
/// Debian 12's etcd 3.4.
static ETCD: LazyLock<PathBuf> = LazyLock::new(|| keelson_testkit::upstream::program("etcd-old"));

/// Whose name the tokens of a server that gives them are in.
pub const TOKEN_ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// A real etcd in a directory of its own.
pub struct Store {
    process: Child,
    pub url: String,
    peer: String,
    dir: tempfile::TempDir,
}

impl Store {
    /// One that answers.
    pub async fn start() -> Self {
        Self::start_program(&ETCD, "").await
    }

    /// Our own store, from `KEELSON_BIN` or the build directory.
    pub async fn start_kube_store(flags: &str) -> Self {
        let built = Path::new(env!("CARGO_BIN_EXE_kube-apiserver")).with_file_name("");
        let program = std::env::var_os("KEELSON_BIN")
            .map_or(built, Into::into)
            .join("kube-store");
        assert!(
            program.exists(),
            "{} is missing: build the workspace",
            program.display()
        );
        Self::start_program(&program, flags).await
    }

    async fn start_program(program: &Path, flags: &str) -> Self {
        // In memory where that can be: these tests are not about the disk.
        let place = Path::new("/dev/shm");
        let dir = match place.exists() {
            true => tempfile::tempdir_in(place).unwrap(),
            false => tempfile::tempdir().unwrap(),
        };
        let (client, peer) = (free_port(), free_port());
        let url = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        let store = Self {
            process: run_store(program, dir.path(), &url, &peer, flags),
            url,
            peer,
            dir,
        };
        let deadline = Instant::now() + START;
        while store.put("ready", Bytes::new()).await.is_err() {
            assert!(Instant::now() < deadline, "etcd does not come up");
            tokio::time::sleep(POLL).await;
        }
        store
    }

    /// Ends it; requests find nothing there until `start_again`.
    pub fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Starts it with what it had. It may take a while until it answers.
    pub fn start_again(&mut self) {
        self.process = run_store(&ETCD, self.dir.path(), &self.url, &self.peer, "");
    }

    /// Puts an empty etcd at the same address, as after a replaced disk.
    pub async fn replace(&mut self, flags: &str) {
        self.kill();
        std::fs::remove_dir_all(self.dir.path().join("member")).unwrap();
        self.process = run_store(&ETCD, self.dir.path(), &self.url, &self.peer, flags);
        let endpoint = tonic::transport::Endpoint::from_shared(self.url.clone()).unwrap();
        crate::wait::until("etcd answers", async || {
            endpoint.connect().await.is_ok() && self.range_at("any", 0).await.is_ok()
        })
        .await;
    }

    /// The value at a key.
    pub async fn get(&self, key: &str) -> Option<Bytes> {
        let answer = self.range_at(key, 0).await.unwrap();
        answer.kvs.into_iter().next().map(|kv| kv.value)
    }

    /// What was at a key as of a revision; 0 is now.
    pub async fn range_at(&self, key: &str, revision: i64) -> Result<pb::RangeResponse, tonic::Status> {
        let channel = tonic::transport::Endpoint::from_shared(self.url.clone()).unwrap();
        let request = pb::RangeRequest {
            key: key.to_owned().into(),
            revision,
            ..Default::default()
        };
        let mut client = pb::kv_client::KvClient::new(channel.connect().await.unwrap());
        client.range(request).await.map(tonic::Response::into_inner)
    }

    pub async fn put(&self, key: &str, value: Bytes) -> Result<(), Box<dyn std::error::Error>> {
        let channel = tonic::transport::Endpoint::from_shared(self.url.clone())?
            .connect()
            .await?;
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value,
            ..Default::default()
        };
        pb::kv_client::KvClient::new(channel).put(request).await?;
        Ok(())
    }

    /// Puts values at keys, many at a time, each a revision; the last revision.
    pub async fn put_all(
        &self,
        values: impl Iterator<Item = (String, Bytes)>,
    ) -> Result<i64, Box<dyn std::error::Error>> {
        const AT_A_TIME: usize = 64;
        let channel = tonic::transport::Endpoint::from_shared(self.url.clone())?
            .connect()
            .await?;
        let client = pb::kv_client::KvClient::new(channel);
        let puts = values.map(|(key, value)| {
            let mut client = client.clone();
            let request = pb::PutRequest {
                key: key.into(),
                value,
                ..Default::default()
            };
            async move { client.put(request).await }
        });
        let mut answers = futures::stream::iter(puts).buffer_unordered(AT_A_TIME);
        let mut last = 0;
        while let Some(answer) = answers.try_next().await? {
            last = last.max(answer.into_inner().header.map_or(0, |header| header.revision));
        }
        Ok(last)
    }

    /// Forgets all history up to now.
    pub async fn compact(&self) -> Result<(), Box<dyn std::error::Error>> {
        let channel = tonic::transport::Endpoint::from_shared(self.url.clone())?
            .connect()
            .await?;
        let mut client = pb::kv_client::KvClient::new(channel);
        let request = pb::RangeRequest {
            key: "ready".into(),
            ..Default::default()
        };
        let now = client.range(request).await?.into_inner().header;
        let request = pb::CompactionRequest {
            revision: now.map_or(0, |header| header.revision),
            physical: true,
        };
        client.compact(request).await?;
        Ok(())
    }
}

fn run_store(program: &Path, dir: &Path, client: &str, peer: &str, flags: &str) -> Child {
    Command::new(program)
        .args(flags.split_whitespace())
        .args(["--data-dir", dir.to_str().unwrap()])
        .args(["--listen-client-urls", client, "--advertise-client-urls", client])
        .args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer])
        .args(["--initial-cluster", &format!("default={peer}")])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// An API server in this process.
pub struct Server {
    pub address: SocketAddr,
    shutdown: Shutdown,
    running: Option<tokio::task::JoinHandle<()>>,
    dir: tempfile::TempDir,
    keys: Option<tempfile::TempDir>,
}

impl Server {
    pub async fn start(store: &Store) -> Self {
        Self::start_as(store, "127.0.0.1").await
    }

    /// A server that does not write the status of FlowSchemas, for tests that must be an object's only writer.
    pub async fn start_without_fairness(store: &Store) -> Self {
        Self::start_with(
            store,
            "127.0.0.1",
            &["--enable-priority-and-fairness=false".to_owned()],
        )
        .await
    }

    /// A server that tells others to reach it at this address.
    pub async fn start_as(store: &Store, advertised: &str) -> Self {
        Self::start_with(store, advertised, &[]).await
    }

    /// A server that gives tokens, in the name of `TOKEN_ISSUER`.
    pub async fn start_issuing(store: &Store) -> Self {
        let keys = tempfile::tempdir().unwrap();
        let file = keys.path().join("sa.key");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        std::fs::write(&file, key.serialize_pem()).unwrap();
        let flags = [
            format!("--service-account-issuer={TOKEN_ISSUER}"),
            format!("--service-account-signing-key-file={}", file.display()),
            format!("--service-account-key-file={}", file.display()),
        ];
        let mut server = Self::start_with(store, "127.0.0.1", &flags).await;
        server.keys = Some(keys);
        server
    }

    /// A server with flags of its own.
    pub async fn start_with(store: &Store, advertised: &str, flags: &[String]) -> Self {
        let server = Self::spawn(store, advertised, flags).await;
        server.client().await.wait_ready().await;
        server
    }

    /// Does not wait for readiness.
    pub async fn spawn(store: &Store, advertised: &str, flags: &[String]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let own = command_line(store, dir.path(), address.port(), advertised);
        let options = Options::try_parse_from(own.iter().chain(flags)).unwrap();
        let shutdown = Shutdown::default();
        let latch = shutdown.clone();
        let running = tokio::spawn(async move {
            kube_apiserver::run::serve(options, listener, latch)
                .await
                .unwrap();
        });
        Self {
            address,
            shutdown,
            running: Some(running),
            dir,
            keys: None,
        }
    }

    /// A connection of its own.
    pub async fn client(&self) -> Client {
        Client::connect(self.address, self.dir.path()).await
    }

    /// A connection that speaks HTTP/1.1 and is written to by hand.
    pub async fn raw(&self) -> TlsStream<TcpStream> {
        connect(self.address, tls_config(self.dir.path(), "http/1.1")).await
    }

    pub async fn stop(mut self) {
        self.shutdown.set();
        if let Some(running) = self.running.take() {
            running.await.unwrap();
        }
    }
}

/// A server's command line, with a new certificate in `dir`.
pub fn command_line(store: &Store, dir: &Path, port: u16, advertised: &str) -> Vec<String> {
    tls::install_provider();
    let file = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    let cert = parameters.self_signed(&key).unwrap();
    std::fs::write(file(CERTIFICATE), cert.pem()).unwrap();
    std::fs::write(file("tls.key"), key.serialize_pem()).unwrap();
    // Most tests send no credentials. With AlwaysAllow, only the configuration file can permit that.
    let anonymous = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n\
        anonymous: {enabled: true}";
    std::fs::write(file("anonymous.yaml"), anonymous).unwrap();
    vec![
        "kube-apiserver".to_owned(),
        format!("--etcd-servers={}", store.url),
        format!("--tls-cert-file={}", file(CERTIFICATE)),
        format!("--tls-private-key-file={}", file("tls.key")),
        format!("--secure-port={port}"),
        format!("--advertise-address={advertised}"),
        "--service-cluster-ip-range=10.96.0.0/16".to_owned(),
        "--disable-admission-plugins=ServiceAccount".to_owned(),
        "--allow-privileged=true".to_owned(),
        format!("--authentication-config={}", file("anonymous.yaml")),
    ]
}

/// How a client of the server whose certificate is in `dir` speaks TLS, and which protocol within.
pub fn tls_config(dir: &Path, protocol: &str) -> Arc<rustls::ClientConfig> {
    let mut config = tls::client_config(&dir.join(CERTIFICATE), None).unwrap();
    config.alpn_protocols = vec![protocol.into()];
    Arc::new(config)
}

/// One TLS connection.
pub async fn connect(address: SocketAddr, config: Arc<rustls::ClientConfig>) -> TlsStream<TcpStream> {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let name = "localhost".to_owned().try_into().unwrap();
    let connected = TlsConnector::from(config).connect(name, stream).await;
    connected.unwrap()
}

/// Plain HTTP/2 requests. After a 401, which closes the connection, it opens another.
#[derive(Clone)]
pub struct Client {
    sender: Arc<parking_lot::Mutex<SendRequest<Full<Bytes>>>>,
    address: SocketAddr,
    tls: Arc<rustls::ClientConfig>,
    http2: http2::Builder<TokioExecutor>,
}

async fn open_http2(
    address: SocketAddr,
    tls: &Arc<rustls::ClientConfig>,
    http2: &http2::Builder<TokioExecutor>,
) -> SendRequest<Full<Bytes>> {
    let stream = connect(address, tls.clone()).await;
    let (sender, connection) = http2.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// A watch's lines.
pub struct Lines {
    body: hyper::body::Incoming,
    rest: Vec<u8>,
}

/// The next piece of a stream; panics where none comes in time.
pub async fn next_frame(body: &mut hyper::body::Incoming) -> Bytes {
    let frame = tokio::time::timeout(EVENT, body.frame()).await;
    let frame = frame
        .expect("an event in time")
        .expect("the watch ended")
        .unwrap();
    frame.into_data().unwrap_or_default()
}

impl Lines {
    /// The next event; panics where none comes in time.
    pub async fn next(&mut self) -> Value {
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.rest.drain(..=end).collect();
                return serde_json::from_slice(&line).unwrap();
            }
            let bytes = next_frame(&mut self.body).await;
            self.rest.extend_from_slice(&bytes);
        }
    }

    /// Reads on until the server ends the watch; panics where it does not in time.
    pub async fn ended(mut self) {
        let end = async { while let Some(Ok(_)) = self.body.frame().await {} };
        tokio::time::timeout(EVENT, end).await.expect("the watch to end");
    }
}

impl Client {
    pub async fn connect(address: SocketAddr, dir: &Path) -> Self {
        Self::connect_with(address, dir, &http2::Builder::new(TokioExecutor::new())).await
    }

    pub async fn connect_with(
        address: SocketAddr,
        dir: &Path,
        http2: &http2::Builder<TokioExecutor>,
    ) -> Self {
        let tls = tls_config(dir, "h2");
        let sender = open_http2(address, &tls, http2).await;
        Self {
            sender: Arc::new(sender.into()),
            address,
            tls,
            http2: http2.clone(),
        }
    }

    /// The connection in use now.
    pub fn connection(&self) -> SendRequest<Full<Bytes>> {
        self.sender.lock().clone()
    }

    /// Returns once the server says it is ready.
    pub async fn wait_ready(&self) {
        let deadline = Instant::now() + START;
        while self.get("/readyz").await.0 != StatusCode::OK {
            assert!(Instant::now() < deadline, "the server does not become ready");
            tokio::time::sleep(POLL).await;
        }
    }

    pub async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> http::Response<hyper::body::Incoming> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://localhost{path}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let mut sender = self.connection();
        sender.ready().await.unwrap();
        let request = request.body(Full::new(body.into())).unwrap();
        let response = sender.send_request(request).await.unwrap();
        if response.status() == StatusCode::UNAUTHORIZED {
            let sender = open_http2(self.address, &self.tls, &self.http2).await;
            *self.sender.lock() = sender;
        }
        response
    }

    /// As [`Self::send`], on a new HTTP/1.1 connection.
    pub async fn send_http1(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> http::Response<hyper::body::Incoming> {
        let mut tls = (*self.tls).clone();
        tls.alpn_protocols = vec!["http/1.1".into()];
        let stream = TokioIo::new(connect(self.address, Arc::new(tls)).await);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        sender.send_request(request.body(body).unwrap()).await.unwrap()
    }

    async fn json(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> (StatusCode, Value) {
        let bytes = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = self
            .send(method, path, &[("content-type", content_type)], bytes)
            .await;
        let status = response.status();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&bytes).unwrap_or(Value::Null))
    }

    pub async fn get(&self, path: &str) -> (StatusCode, Value) {
        self.json(Method::GET, path, "application/json", &Value::Null)
            .await
    }

    pub async fn post(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.json(Method::POST, path, "application/json", body).await
    }

    pub async fn put(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.json(Method::PUT, path, "application/json", body).await
    }

    /// Server-side apply, whose every answer is JSON.
    pub async fn apply(&self, path: &str, object: &Value) -> (StatusCode, Value) {
        let (code, answer) = self
            .json(Method::PATCH, path, "application/apply-patch+yaml", object)
            .await;
        assert!(!answer.is_null(), "{path}: {code} and no JSON");
        (code, answer)
    }

    pub async fn delete(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        self.json(Method::DELETE, path, "application/json", body).await
    }

    /// `kind`: `merge-patch`, `json-patch`, `strategic-merge-patch`.
    pub async fn patch(&self, path: &str, kind: &str, body: &Value) -> (StatusCode, Value) {
        self.json(Method::PATCH, path, &format!("application/{kind}+json"), body)
            .await
    }

    pub async fn watch(&self, path: &str) -> Lines {
        self.watch_as(path, "*/*").await
    }

    pub async fn watch_as(&self, path: &str, accept: &str) -> Lines {
        let response = self.send(Method::GET, path, &[("accept", accept)], "").await;
        assert_eq!(response.status(), StatusCode::OK);
        Lines {
            body: response.into_body(),
            rest: Vec::new(),
        }
    }
}
