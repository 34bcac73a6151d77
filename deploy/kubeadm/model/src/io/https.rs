//! HTTP clients for servers outside the cluster. Redirects are not followed.

use anyhow::ensure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderValue, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_base::dial;
use keelson_base::tls::{ServerRoots, client_config_for};
use percent_encoding::percent_decode_str;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt};
use url::Url;

use super::stream::Body;

type Connector = BoxCloneSyncService<Uri, TokioIo<tokio::net::TcpStream>, BoxError>;
pub type Client = legacy::Client<HttpsConnector<Connector>, Body>;

/// An HTTP proxy that takes `CONNECT` requests.
pub struct Proxy {
    pub address: Uri,
    authorization: Option<HeaderValue>,
}

#[derive(Debug, thiserror::Error)]
#[error("proxy must be http://[USER:PASSWORD@]HOST[:PORT]")]
pub struct InvalidProxy;

impl std::str::FromStr for Proxy {
    type Err = InvalidProxy;

    fn from_str(text: &str) -> Result<Self, InvalidProxy> {
        let is_supported = |url: &Url| url.scheme() == "http" && &url[url::Position::BeforePath..] == "/";
        let url = Url::parse(text).ok().filter(is_supported).ok_or(InvalidProxy)?;
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let basic = format!(
            "Basic {}",
            STANDARD.encode(Vec::from_iter(percent_decode_str(&login)))
        );
        Ok(Self {
            address: url.origin().ascii_serialization().parse().or(Err(InvalidProxy))?,
            authorization: basic.parse().ok().filter(|_| login != ":"),
        })
    }
}

/// A client that opens a connection for each request.
pub fn client(tls: rustls::ClientConfig) -> Client {
    client_through(None, tls)
}

pub fn client_through(proxy: Option<Proxy>, mut tls: rustls::ClientConfig) -> Client {
    tls.alpn_protocols.clear();
    let tcp = dial::Connector::default();
    let plain = match proxy {
        None => Connector::new(tcp.map_err(BoxError::from)),
        Some(proxy) => {
            let mut tunnel = Tunnel::new(proxy.address, tcp);
            if let Some(authorization) = proxy.authorization {
                tunnel = tunnel.with_auth(authorization);
            }
            Connector::new(tunnel.map_err(BoxError::from))
        }
    };
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(plain);
    legacy::Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(0)
        .build(connector)
}

/// Trusts the system's CAs and those in `ca`.
pub fn trusting(ca: Option<&str>) -> anyhow::Result<rustls::ClientConfig> {
    let extra = certificates(ca)?.into_iter().map(Into::into).collect();
    Ok(client_config_for(ServerRoots::system_and(extra), None)?)
}

/// The DER form of each certificate in a setting.
pub fn certificates(ca: Option<&str>) -> anyhow::Result<Vec<Vec<u8>>> {
    let Some(ca) = ca else { return Ok(Vec::new()) };
    let blocks = pem::parse_many(ca).unwrap_or_default();
    let is_certificate = |block: &pem::Pem| x509_parser::parse_x509_certificate(block.contents()).is_ok();
    ensure!(
        !blocks.is_empty() && blocks.iter().all(is_certificate),
        "the CA must consist of PEM certificates, without a key"
    );
    Ok(blocks.into_iter().map(pem::Pem::into_contents).collect())
}
