//! A small client for one API server on loopback.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use rustls::pki_types::CertificateDer;
use serde_json::Value;

/// Upstream closes an idle connection after 90 s, and one that has had no request after 32 s. A write that crosses
/// the close cannot be repeated, because nobody knows whether it was applied. So the client gives up much earlier.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Api {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    url: String,
    token: String,
}

pub struct Response {
    pub code: u16,
    pub body: Value,
}

impl Api {
    pub fn new(port: u16, certificate: &CertificateDer<'static>, token: &str) -> Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone())?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls.with_root_certificates(roots).with_no_client_auth())
            .https_only();
        #[expect(
            clippy::disallowed_methods,
            reason = "the test's client is independent of the product"
        )]
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        Ok(Self {
            client: Client::builder(TokioExecutor::new())
                .pool_idle_timeout(IDLE_TIMEOUT)
                .build(https.enable_http1().wrap_connector(tcp)),
            url: format!("https://127.0.0.1:{port}"),
            token: token.to_owned(),
        })
    }

    /// Sends a request and returns before the body is read. PATCH is a JSON merge patch.
    pub async fn open(&self, method: &str, path: &str, body: &Value) -> Result<http::Response<Incoming>> {
        let format = if method == "PATCH" {
            "merge-patch+json"
        } else {
            "json"
        };
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.url))
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", format!("application/{format}"))
            .body(Full::from(body))?;
        self.client
            .request(request)
            .await
            .with_context(|| format!("{method} {path}"))
    }

    /// Sends another client's request, with that client's credentials.
    pub async fn forward(&self, mut request: http::Request<Full<Bytes>>) -> Result<http::Response<Incoming>> {
        *request.uri_mut() = format!("{}{}", self.url, request.uri()).parse()?;
        Ok(self.client.request(request).await?)
    }

    pub async fn send(&self, method: &str, path: &str, body: &Value) -> Result<Response> {
        let (head, body) = self.open(method, path, body).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(Response {
            code: head.status.as_u16(),
            body: serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into()),
        })
    }

    /// Like `send`, but a refusal is an error.
    pub async fn require(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let response = self.send(method, path, body).await?;
        ensure!(response.code < 300, "{method} {path}: {}", response.body);
        Ok(response.body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::{Server, json_response};

    #[tokio::test]
    async fn idle_connection_is_not_used_again() -> Result<()> {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        // Each connection has its own task.
        let server = Server::start(&identity, |_| async {
            json_response(200, tokio::task::id().to_string().into())
        })?;
        let api = Api::new(server.port, identity.cert.der(), "")?;
        let first = api.require("GET", "/", &Value::Null).await?;
        tokio::time::sleep(IDLE_TIMEOUT + Duration::from_secs(1)).await;
        assert_ne!(api.require("GET", "/", &Value::Null).await?, first);
        Ok(())
    }
}
