//! Serves scripted responses as the resource, custom and external metrics APIs.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

pub const GROUP_VERSIONS: &[&str] = &[
    "metrics.k8s.io/v1beta1",
    "custom.metrics.k8s.io/v1beta2",
    "external.metrics.k8s.io/v1beta1",
];

type Responses = Arc<Mutex<HashMap<String, Bytes>>>;

pub struct MetricsServer {
    pub port: u16,
    responses: Responses,
    /// Dropping it ends the server's thread.
    _stop: oneshot::Sender<()>,
}

impl MetricsServer {
    pub fn start(identity: &rcgen::CertifiedKey<rcgen::KeyPair>) -> Result<Self> {
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let responses = Responses::default();
        // Comparisons can occupy the main thread for so long that the API server would mark these APIs as unavailable.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)?
        };
        runtime.spawn(serve(listener, Arc::new(tls).into(), responses.clone()));
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        let this = Self {
            port,
            responses,
            _stop: stop,
        };
        for group_version in GROUP_VERSIONS {
            let discovery = json!({
                "kind": "APIResourceList",
                "apiVersion": "v1",
                "groupVersion": group_version,
                "resources": [{"name": "pods", "kind": "PodMetrics", "namespaced": true, "verbs": ["get", "list"]}],
            });
            this.set(&format!("/apis/{group_version}"), &discovery);
        }
        Ok(this)
    }

    pub fn set(&self, path: &str, response: &Value) {
        let mut responses = self.responses.lock();
        if response.is_null() {
            responses.remove(path);
        } else {
            responses.insert(path.to_owned(), response.to_string().into());
        }
    }
}

async fn serve(listener: TcpListener, tls: tokio_rustls::TlsAcceptor, responses: Responses) {
    while let Ok((stream, _)) = listener.accept().await {
        let (tls, responses) = (tls.clone(), responses.clone());
        let service = hyper::service::service_fn(move |request: http::Request<_>| {
            let path = request.uri().path().replace("%2A", "*");
            std::future::ready(Ok::<_, Infallible>(respond(responses.lock().get(&path).cloned())))
        });
        // A broken connection shows as missing metrics.
        tokio::spawn(async move {
            stream.set_nodelay(true)?;
            let stream = TokioIo::new(tls.accept(stream).await?);
            anyhow::Ok(
                hyper::server::conn::http1::Builder::new()
                    .serve_connection(stream, service)
                    .await?,
            )
        });
    }
}

fn respond(body: Option<Bytes>) -> http::Response<Full<Bytes>> {
    const NOT_FOUND: &str = r#"{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"NotFound","code":404,"message":"no such metric"}"#;
    http::Response::builder()
        .status(if body.is_some() { 200 } else { 404 })
        .header("content-type", "application/json")
        .body(Full::new(
            body.unwrap_or(Bytes::from_static(NOT_FOUND.as_bytes())),
        ))
        .expect("the status and the header are valid")
}
