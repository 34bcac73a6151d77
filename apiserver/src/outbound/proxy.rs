//! `HTTPS_PROXY` and `NO_PROXY`, for token issuers and for webhooks that are given by URL.
//!
//! Services and aggregated API servers are inside the cluster and are always reached directly, as is loopback.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures::future::BoxFuture;
use http::uri::Authority;
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use keelson_base::error::chain;
use tokio::net::TcpStream;
use tower::Service;
use url::Url;

use super::dial::Dial;
use crate::limits::DIAL_TIMEOUT;
use crate::wire::query::decode;

static ENVIRONMENT: LazyLock<Result<Option<Arc<Proxy>>, Unusable>> =
    LazyLock::new(|| Proxy::parse(&variable("HTTPS_PROXY"), &variable("NO_PROXY")));

/// The value is not quoted, because it may hold a password.
#[derive(Debug, thiserror::Error)]
#[error("HTTPS_PROXY has no effect: only http://[USER:PASSWORD@]HOST[:PORT] is supported")]
struct Unusable;

#[derive(Debug)]
struct Proxy {
    address: Uri,
    authorization: Option<HeaderValue>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

/// Connects through the proxy where it applies, and directly otherwise.
#[derive(Clone)]
pub(super) struct ExternalDial(Option<Arc<Proxy>>);

/// Warnings about proxy variables that have no effect.
pub(crate) fn warnings() -> Vec<String> {
    match &*ENVIRONMENT {
        Err(error) => vec![error.to_string()],
        Ok(None) if !variable("HTTP_PROXY").is_empty() => {
            vec!["HTTP_PROXY has no effect: set HTTPS_PROXY".to_owned()]
        }
        Ok(_) => Vec::new(),
    }
}

/// The upper-case name takes precedence.
fn variable(name: &str) -> String {
    let values = [name, &name.to_lowercase()].map(|name| std::env::var(name).unwrap_or_default());
    values
        .into_iter()
        .find(|value| !value.is_empty())
        .unwrap_or_default()
}

impl Proxy {
    fn parse(proxy: &str, exceptions: &str) -> Result<Option<Arc<Self>>, Unusable> {
        if proxy.is_empty() {
            return Ok(None);
        }
        let scheme = if proxy.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{scheme}{proxy}")).map_err(|_| Unusable)?;
        let host = url
            .host_str()
            .filter(|_| url.scheme() == "http")
            .ok_or(Unusable)?;
        let address = format!("http://{host}:{}", url.port().unwrap_or(80));
        let login = decode(
            &format!("{}:{}", url.username(), url.password().unwrap_or_default()),
            false,
        );
        let authorization = format!("Basic {}", BASE64_STANDARD.encode(&login));
        Ok(Some(Arc::new(Self {
            address: address.parse().map_err(|_| Unusable)?,
            authorization: authorization.parse().ok().filter(|_| login != ":"),
            exceptions: exceptions
                .split(',')
                .map(|entry| entry.trim().to_lowercase())
                .collect(),
        })))
    }

    fn applies_to(&self, uri: &Uri) -> bool {
        let host = uri.host().unwrap_or_default().to_lowercase();
        let (host, port) = (host.trim_matches(['[', ']']), uri.port_u16().unwrap_or(443));
        let is_exempt = self.exceptions.iter().any(|entry| exempts(entry, host, port));
        uri.scheme_str() == Some("https") && !is_loopback(uri) && !is_exempt
    }

    async fn tunnel(&self, uri: Uri) -> io::Result<TokioIo<TcpStream>> {
        let mut tunnel = Tunnel::new(self.address.clone(), Dial { services: None });
        if let Some(authorization) = &self.authorization {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        let why = match tokio::time::timeout(DIAL_TIMEOUT, tunnel.call(uri)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => chain(&error),
            Err(_) => "i/o timeout".to_owned(),
        };
        Err(io::Error::other(format!("proxyconnect {}: {why}", self.address)))
    }
}

pub(super) fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Go's rules for an entry of `NO_PROXY`: `*`, a range, or an address or domain with an optional port. A domain covers
/// its subdomains, and with a leading dot only those.
fn exempts(entry: &str, host: &str, port: u16) -> bool {
    let ip = host.parse::<IpAddr>().ok();
    if let Ok(range) = entry
        .parse::<IpNet>()
        .or_else(|_| entry.parse::<IpAddr>().map(IpNet::from))
    {
        return ip.is_some_and(|ip| range.contains(&ip));
    }
    let Ok(entry) = entry.parse::<Authority>() else {
        return false;
    };
    let name = entry.host().trim_matches(['[', ']']);
    let domain = name.strip_prefix('*').unwrap_or(name);
    let is_host = match ip {
        _ if name == "*" => true,
        Some(ip) => name.parse() == Ok(ip),
        None if domain.starts_with('.') => host.ends_with(domain),
        None => host == name || host.ends_with(&format!(".{name}")),
    };
    is_host && entry.port_u16().is_none_or(|only| only == port)
}

impl ExternalDial {
    pub(super) fn from_environment() -> Self {
        Self(ENVIRONMENT.as_ref().ok().cloned().flatten())
    }
}

impl Service<Uri> for ExternalDial {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        match self.0.clone().filter(|proxy| proxy.applies_to(&uri)) {
            Some(proxy) => Box::pin(async move { proxy.tunnel(uri).await }),
            None => Dial { services: None }.call(uri),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_exempts_ranges_addresses_and_domains() {
        for (exceptions, url, proxied) in [
            ("", "https://id.test", true),
            ("", "https://localhost:8443", false),
            ("", "https://[::1]", false),
            ("*", "https://id.test", false),
            ("other.test, ID.test", "https://a.id.test", false),
            ("id.test", "https://id.test", false),
            ("id.test", "https://grid.test", true),
            (".id.test", "https://id.test", true),
            ("*.id.test", "https://a.id.test", false),
            ("id.test:8443", "https://id.test", true),
            ("id.test:443", "https://id.test", false),
            ("10.0.0.0/8", "https://10.1.2.3", false),
            ("10.0.0.0/8", "https://192.0.2.1", true),
            ("fd00::1", "https://[fd00::1]:8443", false),
            ("[fd00::1]:443", "https://[fd00::1]", false),
            ("2.1", "https://192.0.2.1", true),
        ] {
            let proxy = Proxy::parse("proxy.test:3128", exceptions).unwrap().unwrap();
            assert_eq!(
                proxy.applies_to(&url.parse().unwrap()),
                proxied,
                "{exceptions} {url}"
            );
        }
    }

    #[test]
    fn refuses_other_proxy_protocols() {
        for proxy in ["socks5://proxy.test", "https://proxy.test", "http://"] {
            assert!(Proxy::parse(proxy, "").is_err(), "{proxy}");
        }
    }
}
