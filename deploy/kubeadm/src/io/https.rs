//! HTTP clients for servers outside the cluster. Connections are direct, and redirects are not followed.

use anyhow::ensure;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;

use super::stream::Body;

pub(crate) type Client = legacy::Client<HttpsConnector<HttpConnector>, Body>;

/// A client that opens a connection for each request.
pub(crate) fn client(mut tls: rustls::ClientConfig) -> Client {
    tls.alpn_protocols.clear();
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .build();
    legacy::Client::builder(TokioExecutor::new())
        .pool_max_idle_per_host(0)
        .build(connector)
}

/// Trusts the system's CAs and those in `ca`.
pub(crate) fn trusting(ca: Option<&str>) -> anyhow::Result<rustls::ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.add_parsable_certificates(certificates(ca)?.into_iter().map(Into::into));
    Ok(keelson_base::tls::client_config_trusting(roots, None)?)
}

/// The DER form of each certificate in a setting.
pub(crate) fn certificates(ca: Option<&str>) -> anyhow::Result<Vec<Vec<u8>>> {
    let Some(ca) = ca else { return Ok(Vec::new()) };
    let blocks = pem::parse_many(ca).unwrap_or_default();
    let is_certificate = |block: &pem::Pem| x509_parser::parse_x509_certificate(block.contents()).is_ok();
    ensure!(
        !blocks.is_empty() && blocks.iter().all(is_certificate),
        "the CA must consist of PEM certificates, without a key"
    );
    Ok(blocks.into_iter().map(pem::Pem::into_contents).collect())
}
