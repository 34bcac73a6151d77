//! Upstream's API server on a test's store.

use std::net::SocketAddr;
use std::process::Stdio;

use http::Method;
use http_body_util::BodyExt;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::cluster::{Client, Store, command_line, free_port};
use crate::wait::until;

pub struct Upstream {
    client: Client,
    _process: Child,
    _dir: tempfile::TempDir,
}

impl Upstream {
    pub async fn start(store: &Store, flags: &[String]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        std::fs::write(dir.path().join("tokens"), "admin,admin,1,system:masters\n").unwrap();
        let mut process = Command::new(keelson_testkit::upstream::program("kube-apiserver"))
            .current_dir(dir.path())
            .args(&command_line(store, dir.path(), address.port(), "127.0.0.1")[1..])
            .args([
                "--bind-address=127.0.0.1",
                "--endpoint-reconciler-type=none",
                "--token-auth-file=tokens",
                "--service-account-issuer=test",
                "--service-account-key-file=tls.crt",
                "--service-account-signing-key-file=tls.key",
                "--watch-cache=false",
            ])
            .args(flags)
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        until("upstream listens", async || {
            assert_eq!(process.try_wait().unwrap(), None);
            TcpStream::connect(address).await.is_ok()
        })
        .await;
        let upstream = Self {
            client: Client::connect(address, dir.path()).await,
            _process: process,
            _dir: dir,
        };
        until("upstream is ready", async || {
            upstream.send(Method::GET, "/readyz", String::new()).await.0 == 200
        })
        .await;
        upstream
    }

    /// Its administrator has the token `admin`.
    pub fn client(&self) -> &Client {
        &self.client
    }

    pub async fn send(&self, method: Method, path: &str, body: String) -> (u16, Value) {
        let headers = [
            ("authorization", "Bearer admin"),
            ("content-type", "application/json"),
        ];
        let response = self.client.send(method, path, &headers, body).await;
        let code = response.status().as_u16();
        (
            code,
            serde_json::from_slice(&response.collect().await.unwrap().to_bytes()).unwrap_or_default(),
        )
    }
}
