//! Probes of components' health endpoints, and free disk space.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use http::StatusCode;
use http_body_util::{BodyExt, Empty, Limited};
use keelson_base::health::{failed_checks, failure_reason};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::io::{files, yaml};
use crate::model::addons::{self, optional};
use crate::model::servers;
use crate::render::units;

const TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 64 << 10;
/// How many failed checks are asked for their reasons.
const REASONS_MAX: usize = 3;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A health endpoint. No credentials are sent, so the server's certificate is not verified.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Endpoint {
    pub address: SocketAddr,
    pub tls: bool,
    pub path: &'static str,
}

/// A process's command line, which includes what drop-ins and environment files have added.
pub fn command_line(pid: u32) -> Vec<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .split('\0')
        .map(str::to_owned)
        .collect()
}

/// The last value of a flag, written as `--name=value` or `--name value`.
pub fn flag<'a>(command: &'a [String], name: &str) -> Option<&'a str> {
    command.iter().enumerate().rev().find_map(|(index, word)| {
        match word.strip_prefix("--")?.strip_prefix(name)? {
            "" => command.get(index + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        }
    })
}

/// The file that a command names with `--config`; null if there is none.
pub fn configuration(command: &[String]) -> Value {
    flag(command, "config")
        .and_then(|path| yaml::parse(&files::read(Path::new(path)).ok()?).ok())
        .unwrap_or_default()
}

impl Endpoint {
    /// Where a unit with this command line and configuration file serves its health, if it does.
    pub fn of(unit: &str, command: &[String], config: &Value) -> Option<Self> {
        let ip = |name| flag(command, name)?.split(',').next()?.parse::<IpAddr>().ok();
        let port = |name, default| {
            flag(command, name)
                .and_then(|port| port.parse().ok())
                .unwrap_or(default)
        };
        let secure = |default, path| ((ip("bind-address"), port("secure-port", default)), true, path);
        let addon = |default| ((ip("node-ip"), port("metrics-port", default)), false, "/readyz");
        let split = |address: SocketAddr| (Some(address.ip()), address.port());
        let ((ip, port), tls, path) = match unit {
            "kube-apiserver" => secure(6443, "/readyz"),
            "kube-controller-manager" => secure(10257, "/healthz"),
            "kube-scheduler" => secure(10259, "/healthz"),
            "kube-store" => {
                let mut urls = flag(command, "listen-metrics-urls")?.split(',');
                let address = urls.find_map(|url| url.strip_prefix("http://")?.parse().ok())?;
                (split(address), false, "/health")
            }
            "kubelet" => {
                let bind = config["healthzBindAddress"]
                    .as_str()
                    .and_then(|ip| ip.parse().ok());
                let configured = config["healthzPort"].as_u64().unwrap_or(10248).try_into().ok()?;
                let address = (
                    ip("healthz-bind-address").or(bind),
                    port("healthz-port", configured),
                );
                // Its /healthz passes without the API server. Upstream's kubelet answers 404 here, which is a sign of life.
                (address, false, "/readyz")
            }
            "kube-proxy" => {
                let configured = config["healthzBindAddress"]
                    .as_str()
                    .filter(|text| !text.is_empty());
                let text = configured
                    .or(flag(command, "healthz-bind-address"))
                    .unwrap_or("0.0.0.0");
                let address = text.parse().ok().map(split);
                (
                    address.or_else(|| Some((Some(text.parse().ok()?), 10256)))?,
                    false,
                    "/livez",
                )
            }
            units::BALANCER => (split(servers::ADDRESS.into()), true, "/livez/ping"),
            _ if unit == addons::NETWORK.unit => ((None, port("health-port", 10265)), false, "/readyz"),
            _ if unit == addons::DNS.unit => addon(9153),
            _ if unit == optional::INGRESS.unit => addon(10254),
            optional::INGRESS_CONTROLLER => addon(optional::INGRESS_CONTROLLER_PORT),
            _ if unit == optional::LOCAL_STORAGE.unit => addon(10263),
            _ if unit == optional::LOGS.unit => addon(10264),
            _ if unit == optional::METRICS.unit => secure(10262, "/readyz"),
            _ if unit == optional::LOAD_BALANCER.unit => secure(10258, "/healthz"),
            _ if unit == optional::DASHBOARD.unit => secure(10443, "/healthz"),
            _ => return None,
        };
        // A wildcard listener of either family accepts IPv4 loopback connections.
        let address = SocketAddr::new(ip.filter(|ip| !ip.is_unspecified()).unwrap_or(LOOPBACK), port);
        (port != 0).then_some(Self { address, tls, path })
    }

    /// Fails with the component's own reasons. A refusal of anonymous requests counts as a sign of life.
    pub async fn check(self) -> anyhow::Result<()> {
        let (status, body) = self.get(self.path).await?;
        if !status.is_server_error() {
            return Ok(());
        }
        let explain = async |name: &str| match self.get(&format!("{}/{name}", self.path)).await {
            Ok((status, body)) if status.is_server_error() => failure_reason(&body),
            _ => format!("its {name} check fails"),
        };
        let reasons = futures::future::join_all(failed_checks(&body).take(REASONS_MAX).map(&explain)).await;
        if !reasons.is_empty() {
            bail!("{}", reasons.join("; "));
        }
        match serde_json::from_str::<Value>(&body) {
            Ok(json) => match json["reason"].as_str() {
                Some(reason) => bail!("{}", failure_reason(reason)),
                None => bail!("{} returns {status}", self.path),
            },
            Err(_) => bail!("{} returns {status}: {}", self.path, failure_reason(&body)),
        }
    }

    /// Sends one request, and returns whatever the server responds.
    pub async fn get(self, path: &str) -> anyhow::Result<(StatusCode, String)> {
        self.get_at_most(path, BODY_BYTES_MAX).await
    }

    /// As [`Self::get`], with another limit for the body.
    pub async fn get_at_most(self, path: &str, bytes_max: usize) -> anyhow::Result<(StatusCode, String)> {
        let request = http::Request::get(path)
            .header("host", self.address.to_string())
            .body(Empty::new())?;
        let call = async {
            let stream = keelson_base::dial::connect(self.address).await?;
            if !self.tls {
                return exchange(stream, request, bytes_max).await;
            }
            let connector =
                tokio_rustls::TlsConnector::from(Arc::new(keelson_base::any_server_config(None)?));
            exchange(
                connector.connect(self.address.ip().into(), stream).await?,
                request,
                bytes_max,
            )
            .await
        };
        let outcome = tokio::time::timeout(TIMEOUT, call).await;
        outcome
            .unwrap_or_else(|_| Err(anyhow::anyhow!("timed out")))
            .with_context(|| format!("no response from {}", self.address))
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: http::Request<Empty<bytes::Bytes>>,
    bytes_max: usize,
) -> anyhow::Result<(StatusCode, String)> {
    let io = hyper_util::rt::TokioIo::new(stream);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await?;
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map_err(anyhow::Error::from_boxed)?.to_bytes();
        Ok((head.status, String::from_utf8_lossy(&body).into_owned()))
    };
    // The connection ends once the sender is dropped.
    tokio::join!(response, connection).0
}

/// The headroom of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    pub free_percent: u8,
    pub full: bool,
}

impl Disk {
    /// Below this, the store and the kubelet are about to fail their writes.
    const FREE_BYTES_MIN: u64 = 32 << 20;

    pub fn of(dir: &Path) -> Option<Self> {
        let stats = nix::sys::statvfs::statvfs(dir).ok()?;
        let percent = stats
            .blocks_available()
            .saturating_mul(100)
            .checked_div(stats.blocks())?;
        let no_inodes = stats.files() > 0 && stats.files_available() == 0;
        Some(Self {
            free_percent: percent.try_into().ok()?,
            full: no_inodes
                || stats.blocks_available().saturating_mul(stats.fragment_size()) < Self::FREE_BYTES_MIN,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[test]
    fn endpoints_follow_flags_and_configuration() {
        let address = |unit, line: &str, config| {
            let command: Vec<_> = line.split(' ').map(str::to_owned).collect();
            Endpoint::of(unit, &command, &config).map_or("none".to_owned(), |found| found.address.to_string())
        };
        for (unit, line, config, expected) in [
            ("kubelet", "", json!({"healthzPort": 1}), "127.0.0.1:1"),
            (
                "kubelet",
                "--healthz-port 2",
                json!({"healthzPort": 1}),
                "127.0.0.1:2",
            ),
            ("kubelet", "", json!({"healthzPort": 0}), "none"),
            ("kube-proxy", "", json!(null), "127.0.0.1:10256"),
            ("kube-proxy", "--healthz-bind-address=", json!(null), "none"),
            (
                "kube-proxy",
                "",
                json!({"healthzBindAddress": "192.0.2.1:3"}),
                "192.0.2.1:3",
            ),
            (
                "keelson-ingress",
                "--node-ip=192.0.2.1,fd00::1",
                json!(null),
                "192.0.2.1:10254",
            ),
            ("cloud-controller-manager", "--secure-port=0", json!(null), "none"),
            (
                "kube-apiserver",
                "--secure-port=1 --secure-port=4",
                json!(null),
                "127.0.0.1:4",
            ),
        ] {
            assert_eq!(address(unit, line, config), expected, "{unit} {line}");
        }
    }

    #[test]
    fn kubelet_must_have_reached_the_api_server() {
        assert_eq!(
            Endpoint::of("kubelet", &[], &json!(null)).unwrap().path,
            "/readyz"
        );
    }

    /// Probes a server that gives these responses in order.
    async fn check(responses: &[&str]) -> anyhow::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint {
            address: listener.local_addr().unwrap(),
            tls: false,
            path: "/readyz",
        };
        let serve = async {
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                _ = stream.read(&mut [0; 1024]).await;
                stream
                    .write_all(format!("HTTP/1.0 {response}").as_bytes())
                    .await
                    .unwrap();
            }
        };
        tokio::join!(endpoint.check(), serve).0
    }

    #[tokio::test]
    async fn failed_probe_reports_the_components_reason() {
        check(&["200 OK\r\n\r\nok"]).await.unwrap();
        check(&["401 Unauthorized\r\n\r\n"]).await.unwrap();
        let withheld = [
            "500 x\r\n\r\n[+]ping ok\n[-]listening failed: reason withheld\n",
            "500 x\r\n\r\ninternal server error: cannot listen on port 80\n",
        ];
        assert_eq!(
            check(&withheld).await.unwrap_err().to_string(),
            "cannot listen on port 80"
        );
        let alarm = ["503 x\r\n\r\n{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}"];
        assert_eq!(check(&alarm).await.unwrap_err().to_string(), "ALARM NOSPACE");
    }
}
