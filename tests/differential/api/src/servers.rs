//! Starts both API servers on loopback, each with its own store, and sends requests to them.

use std::cell::RefCell;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use keelson_testkit::upstream;
use serde_json::{Value, json};

use crate::case::{JSON, Request, STORE};

const TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

const API_FLAGS: &[&str] = &[
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--tls-cert-file=../tls.crt",
    "--tls-private-key-file=../tls.key",
    "--token-auth-file=../tokens.csv",
    "--authorization-mode=RBAC",
    "--service-account-key-file=../tls.crt",
    "--service-account-signing-key-file=../tls.key",
    "--service-account-issuer=https://kubernetes.default.svc",
    "--service-cluster-ip-range=10.96.0.0/16",
    "--allow-privileged=true",
    // These plugins depend on a controller manager.
    "--disable-admission-plugins=ServiceAccount,ResourceQuota,StorageObjectInUseProtection",
];

/// Resources that upstream serves only in an earlier version with the same fields: group, resource and that version.
pub const EARLIER_VERSIONS: [(&str, &str, &str); 2] = [
    ("certificates.k8s.io", "clustertrustbundles", "v1beta1"),
    ("resource.k8s.io", "devicetaintrules", "v1alpha3"),
];

type Client = hyper_util::client::legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

pub struct Servers {
    pub keelson: Server,
    pub upstream: Server,
    _directory: tempfile::TempDir,
}

pub struct Server {
    client: Client,
    port: u16,
    store_url: String,
    token: String,
    log: PathBuf,
    processes: RefCell<[Process; 2]>,
    is_upstream: bool,
}

pub struct Response {
    pub code: u16,
    pub warnings: Vec<String>,
    /// A string if the body is not JSON.
    pub body: Value,
}

/// Killed on drop.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Servers {
    pub async fn start(bin: Option<&Path>, upstream_flags: &[String]) -> Result<Self> {
        let bin = bin.map_or_else(build_directory, |bin| Ok(bin.canonicalize()?))?;
        let directory = tempfile::tempdir()?;
        let client = client_with_new_certificate(directory.path())?;
        let token = format!("{:x}", rand::random::<u128>());
        fs::write(
            directory.path().join("tokens.csv"),
            format!("{token},admin,1,system:masters\n"),
        )?;
        let start = |name: &str, programs, flags: &[String]| {
            Server::start(
                &directory.path().join(name),
                programs,
                flags,
                client.clone(),
                &token,
            )
        };
        // Upstream refuses to publish a loopback address as an endpoint.
        let upstream_flags = &[upstream_flags, &["--endpoint-reconciler-type=none".to_owned()]].concat();
        let mut upstream = start(
            "upstream",
            ["etcd", "kube-apiserver"].map(upstream::program),
            upstream_flags,
        )?;
        upstream.is_upstream = true;
        let keelson = start(
            "keelson",
            ["kube-store", "kube-apiserver"].map(|name| bin.join(name)),
            &[],
        )?;
        for server in [&keelson, &upstream] {
            for path in ["/readyz", "/api/v1/namespaces/default"] {
                server.send(&Request::wait_for(path)).await?;
            }
        }
        Ok(Self {
            keelson,
            upstream,
            _directory: directory,
        })
    }
}

impl Server {
    fn start(
        directory: &Path,
        [store, api]: [PathBuf; 2],
        flags: &[String],
        client: Client,
        token: &str,
    ) -> Result<Self> {
        fs::create_dir(directory)?;
        let log = directory.join("log");
        let output = File::create(&log)?;
        let spawn = |command: &mut Command| -> Result<Process> {
            command
                .current_dir(directory)
                .stdout(output.try_clone()?)
                .stderr(output.try_clone()?);
            Ok(Process(
                command
                    .spawn()
                    .with_context(|| format!("start {:?}", command.get_program()))?,
            ))
        };
        let [port, clients, peers] = [(); 3].map(|()| keelson_testkit::free_port());
        let [clients, peers] = [clients, peers].map(|port| format!("http://127.0.0.1:{port}"));
        let store = spawn(Command::new(store).arg("--data-dir=data").args([
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
            format!("--initial-cluster=default={peers}"),
        ]))?;
        let api = spawn(
            Command::new(api)
                .env("GOGC", "400")
                .args(API_FLAGS)
                .args(flags)
                .args([
                    format!("--etcd-servers={clients}"),
                    format!("--secure-port={port}"),
                ]),
        )?;
        Ok(Self {
            client,
            port,
            store_url: clients,
            token: token.to_owned(),
            log,
            processes: RefCell::new([api, store]),
            is_upstream: false,
        })
    }

    pub async fn send(&self, request: &Request) -> Result<Response> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let failure = match tokio::time::timeout(TIMEOUT, self.send_once(request)).await {
                Ok(Ok(response)) if !request.wait || response.code < 300 => return Ok(response),
                Ok(Ok(response)) => response.body.to_string(),
                Ok(Err(error)) => format!("{error:#}"),
                Err(timeout) => timeout.to_string(),
            };
            if !request.wait || self.has_exited() || Instant::now() > deadline {
                let log = fs::read_to_string(&self.log)?;
                let tail = &log[log.floor_char_boundary(log.len().saturating_sub(2000))..];
                bail!(
                    "{} {}: {failure}\nend of {}:\n{tail}",
                    request.method,
                    request.path,
                    self.log.display()
                );
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn has_exited(&self) -> bool {
        self.processes
            .borrow_mut()
            .iter_mut()
            .any(|process| !matches!(process.0.try_wait(), Ok(None)))
    }

    /// Both stores have etcd's JSON gateway.
    async fn store(&self, key: &str, value: &str) -> Result<Response> {
        let put = json!({"key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value)});
        let message = http::Request::post(format!("{}/v3/kv/put", self.store_url))
            .header("content-type", JSON)
            .body(Full::from(put.to_string()))?;
        let (head, body) = self.client.request(message).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(Response {
            code: head.status.as_u16(),
            warnings: Vec::new(),
            body: String::from_utf8_lossy(&body).into(),
        })
    }

    async fn send_once(&self, request: &Request) -> Result<Response> {
        if request.method == STORE {
            return self.store(&request.path, &request.body).await;
        }
        let earlier = EARLIER_VERSIONS.iter().find(|(group, resource, _)| {
            self.is_upstream && request.path.starts_with(&format!("/apis/{group}/v1/{resource}"))
        });
        let versions =
            earlier.map(|(group, _, version)| (format!("{group}/v1"), format!("{group}/{version}")));
        let sent = |text: &str| {
            versions
                .as_ref()
                .map_or(text.to_owned(), |(ours, theirs)| text.replace(ours, theirs))
        };
        let message = http::Request::builder()
            .method(request.method.as_str())
            .uri(format!("https://127.0.0.1:{}{}", self.port, sent(&request.path)))
            .header("authorization", format!("Bearer {}", self.token))
            .header("user-agent", "differential")
            .header("content-type", &request.content_type)
            .header("accept", &request.accept)
            .body(Full::from(sent(&request.body)))?;
        let (head, body) = self.client.request(message).await?.into_parts();
        let mut body = body.collect().await?.to_bytes();
        if let Some((.., version)) = earlier {
            body = String::from_utf8_lossy(&body).replace(version, "v1").into();
        }
        let warnings = head.headers.get_all("warning").iter();
        Ok(Response {
            code: head.status.as_u16(),
            warnings: warnings
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                .collect(),
            body: serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into()),
        })
    }
}

/// Writes a serving certificate to `directory` and returns a client that trusts it.
fn client_with_new_certificate(directory: &Path) -> Result<Client> {
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(directory.join("tls.crt"), pair.cert.pem())?;
    fs::write(directory.join("tls.key"), pair.signing_key.serialize_pem())?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(pair.cert.der().clone())?;
    let tls =
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
    #[expect(
        clippy::disallowed_methods,
        reason = "the test's client is independent of the product"
    )]
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(tcp);
    Ok(hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build(connector))
}

/// All are held until all are known, so that no two are the same.
fn build_directory() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    let found = program
        .ancestors()
        .find(|directory| directory.join("kube-apiserver").is_file());
    Ok(found
        .context("kube-apiserver is not built: run cargo build -p kube-apiserver -p kube-store")?
        .to_owned())
}
