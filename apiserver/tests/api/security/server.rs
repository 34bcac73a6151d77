//! An API server process with static users and a token issuer, started the way envtest starts it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use http::{HeaderMap, Method};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::{Client, Store, TOKEN_ISSUER, free_port};

pub const OURS: &str = env!("CARGO_BIN_EXE_kube-apiserver");
pub const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Each user's token is the first column.
const USERS: &str = "root,root,1,system:masters\nann,ann,2\nben,ben,3\nnode,system:node:n1,4,system:nodes\n";

/// `KEELSON_TEST_APISERVER` names another build, such as the last release.
pub fn ours() -> PathBuf {
    std::env::var_os("KEELSON_TEST_APISERVER").map_or(OURS.into(), PathBuf::from)
}

pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(180);
    while !condition().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The working directory of a server, so flags name its files without a path, and its environment.
pub struct Files(tempfile::TempDir, Vec<(&'static str, String)>);

impl Files {
    pub fn new() -> Self {
        keelson_base::tls::install_provider();
        let files = Self(tempfile::tempdir().unwrap(), Vec::new());
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        files.write("sa.key", key.serialize_pem());
        files.write(
            "sa.crt",
            rcgen::CertificateParams::default()
                .self_signed(&key)
                .unwrap()
                .pem(),
        );
        files.write("users.csv", USERS);
        let (cert, _) =
            keelson_base::tls::certificate_in(files.dir(), "apiserver", vec!["localhost".to_owned()])
                .unwrap();
        std::fs::copy(cert, files.dir().join("tls.crt")).unwrap();
        files
    }

    pub fn set_env(&mut self, name: &'static str, value: impl ToString) {
        self.1.push((name, value.to_string()));
    }

    pub fn dir(&self) -> &Path {
        self.0.path()
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir().join(name)).unwrap()
    }

    pub fn write(&self, name: &str, content: impl ToString) -> PathBuf {
        let (partial, path) = (self.dir().join("partial"), self.dir().join(name));
        std::fs::write(&partial, content.to_string()).unwrap();
        keelson_base::durable::rename_unsynced(partial, &path).unwrap();
        path
    }

    pub fn command(&self, program: &Path, store_url: &str, port: u16, flags: &str) -> Command {
        let line = format!(
            "--etcd-servers={store_url} --cert-dir=. --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
             --secure-port={port} --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 \
             --allow-privileged=true --disable-admission-plugins=ServiceAccount --token-auth-file=users.csv \
             --service-account-issuer={TOKEN_ISSUER} --service-account-key-file=sa.crt \
             --service-account-signing-key-file=sa.key {flags}"
        );
        // A test's own flags replace the defaults that they contradict.
        let mut arguments = Vec::from_iter(line.split_whitespace());
        for (own, default) in [
            (
                "--service-cluster-ip-range",
                "--service-cluster-ip-range=10.0.0.0/24",
            ),
            (
                "--enable-admission-plugins=ServiceAccount",
                "--disable-admission-plugins=ServiceAccount",
            ),
        ] {
            if let Some(at) = arguments
                .iter()
                .position(|one| *one == default)
                .filter(|_| flags.contains(own))
            {
                arguments.remove(at);
            }
        }
        let mut command = Command::new(program);
        command.args(arguments).current_dir(self.dir());
        command.env("KEELSON_POD_SUMMARY_GROUPS", "first-addon,second-addon");
        command.envs(self.1.iter().cloned());
        command
    }
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Secured {
    _process: Process,
    pub port: u16,
    pub client: Client,
}

pub struct Reply {
    pub code: u16,
    pub headers: HeaderMap,
    pub text: String,
    pub json: Value,
}

impl Secured {
    pub async fn start(store: &Store, files: &Files, flags: &str) -> Self {
        if std::env::var_os("KEELSON_TEST_UPSTREAM").is_none() {
            return Self::start_program(&ours(), &store.url, files, flags).await;
        }
        let program = keelson_testkit::upstream::program("kube-apiserver");
        // Upstream would otherwise close the test's connection after each 401.
        let flags = &format!("{flags} --feature-gates=UnauthenticatedHTTP2DOSMitigation=false");
        Self::start_program(&program, &store.url, files, flags).await
    }

    pub async fn start_program(program: &Path, store_url: &str, files: &Files, flags: &str) -> Self {
        let server = Self::spawn(program, store_url, files, flags).await;
        eventually("the server is ready", async || {
            server.get("root", "/readyz").await.code == 200
                && server.get("root", "/api/v1/namespaces/default").await.code == 200
        })
        .await;
        server
    }

    /// Does not wait for readiness. The server's output goes to the file `log`.
    pub async fn spawn(program: &Path, store_url: &str, files: &Files, flags: &str) -> Self {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let log = std::fs::File::create(files.dir().join("log")).unwrap();
        let mut process = Process(
            files
                .command(program, store_url, address.port(), flags)
                .stderr(log)
                .spawn()
                .unwrap(),
        );
        eventually("the server listens", async || {
            assert!(process.0.try_wait().unwrap().is_none(), "{}", files.read("log"));
            tokio::net::TcpStream::connect(address).await.is_ok()
        })
        .await;
        Self {
            _process: process,
            port: address.port(),
            client: Client::connect(address, files.dir()).await,
        }
    }

    /// An empty token sends no credentials.
    pub async fn send(
        &self,
        token: &str,
        method: Method,
        path: &str,
        extra: &[(&str, &str)],
        body: &Value,
    ) -> Reply {
        let bearer = format!("Bearer {token}");
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let mut headers = [&[("content-type", content_type)], extra].concat();
        headers.extend((!token.is_empty()).then_some(("authorization", bearer.as_str())));
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let (head, body) = self.client.send(method, path, &headers, body).await.into_parts();
        let text = String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()).into_owned();
        Reply {
            code: head.status.as_u16(),
            headers: head.headers,
            json: serde_json::from_str(&text).unwrap_or_default(),
            text,
        }
    }

    pub async fn get(&self, token: &str, path: &str) -> Reply {
        self.send(token, Method::GET, path, &[], &Value::Null).await
    }

    pub async fn post(&self, token: &str, path: &str, body: Value) -> Reply {
        self.send(token, Method::POST, path, &[], &body).await
    }

    pub async fn create(&self, path: &str, object: Value) -> Value {
        let reply = self.post("root", path, object).await;
        assert_eq!(reply.code, 201, "{path}: {}", reply.text);
        reply.json
    }

    pub async fn delete(&self, path: &str) {
        assert_eq!(
            self.send("root", Method::DELETE, path, &[], &Value::Null)
                .await
                .code,
            200,
            "{path}"
        );
    }

    /// The token's user; null if it is rejected with 401.
    pub async fn user_of(&self, token: &str) -> Value {
        let reply = self
            .post(
                token,
                "/apis/authentication.k8s.io/v1/selfsubjectreviews",
                json!({}),
            )
            .await;
        assert!(matches!(reply.code, 201 | 401), "{}", reply.text);
        reply.json["status"]["userInfo"].clone()
    }

    /// Binds a new ClusterRole to a user.
    pub async fn grant(&self, user: &str, rules: Value) {
        self.create(
            &format!("{RBAC}/clusterroles"),
            json!({"metadata": {"name": user}, "rules": rules}),
        )
        .await;
        let binding = json!({
            "metadata": {"name": user}, "roleRef": {"kind": "ClusterRole", "name": user},
            "subjects": [{"kind": "User", "name": user}],
        });
        self.create(&format!("{RBAC}/clusterrolebindings"), binding).await;
    }
}
