//! HTTP requests with a time limit and a bounded response, to the CA and to the nodes.

use std::error::Error;
use std::pin::Pin;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::rt::TokioExecutor;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use keelson_base::tls::{TlsError, client_config_trusting};
use rustls::RootCertStore;

use super::limits::{CONNECT_TIMEOUT, REQUEST_TIMEOUT, RESPONSE_BYTES_MAX};
use crate::routing::settings::acme::Issuer;

type Body = BodyWrapper<Bytes>;
type BoxError = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub struct Transport<C>(Client<C, Body>);

impl<C: Connect + Clone + Send + Sync + 'static> Transport<C> {
    /// Requests are few, so each has a connection of its own and none can meet a dead one.
    pub fn new(connector: C) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        Self(builder.pool_max_idle_per_host(0).build(connector))
    }

    pub async fn send(&self, request: Request<Body>, bytes_max: usize) -> Result<Response<Bytes>, BoxError> {
        let (head, body) = tokio::time::timeout(REQUEST_TIMEOUT, self.0.request(request))
            .await??
            .into_parts();
        let body = tokio::time::timeout(REQUEST_TIMEOUT, Limited::new(body, bytes_max).collect()).await??;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

/// Reads the host's roots from disk, unless the setting has its own.
pub fn to_directory(issuer: &Issuer) -> Result<Transport<HttpsConnector<HttpConnector>>, TlsError> {
    let roots = issuer.roots().unwrap_or_else(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        roots
    });
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let tls = HttpsConnectorBuilder::new().with_tls_config(client_config_trusting(roots, None)?);
    Ok(Transport::new(
        tls.https_only().enable_http1().wrap_connector(tcp),
    ))
}

impl HttpClient for Transport<HttpsConnector<HttpConnector>> {
    fn request(
        &self,
        request: Request<Body>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let transport = self.clone();
        Box::pin(async move {
            let response = transport.send(request, RESPONSE_BYTES_MAX).await;
            let (parts, body) = response.map_err(instant_acme::Error::Other)?.into_parts();
            let body = Box::new(body);
            Ok(BytesResponse { parts, body })
        })
    }
}
