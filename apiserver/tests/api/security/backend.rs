//! An HTTPS server on loopback that plays an OIDC issuer or a webhook.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keelson_base::tls::{SecurePort, certificate_in, following_certificate};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::server::Files;

/// Maps a path and a request body to a response body. `None` never responds.
type Handler = Box<dyn Fn(&str, &Value) -> Option<Value> + Send>;

pub struct Backend {
    pub url: String,
    pub requests: Mutex<Vec<Value>>,
    handler: Mutex<Handler>,
}

impl Backend {
    /// Writes its CA to `backend.crt` and a kubeconfig to `backend.conf`. It hangs until it is given a handler.
    pub async fn start(files: &Files) -> Arc<Self> {
        let (cert, key) = certificate_in(files.dir(), "backend", vec!["127.0.0.1".to_owned()]).unwrap();
        let port = SecurePort {
            disable_http2: true,
            ..SecurePort::default()
        };
        let acceptor = TlsAcceptor::from(port.config(following_certificate(&cert, &key).unwrap()).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let kubeconfig = json!({
            "clusters": [{"name": "c", "cluster": {"server": url, "certificate-authority": cert}}],
            "users": [{"name": "u", "user": {"token": "for-the-webhook"}}],
            "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}], "current-context": "x",
        });
        files.write("backend.conf", kubeconfig);
        let backend = Arc::new(Self {
            url,
            requests: Mutex::default(),
            handler: Mutex::new(Box::new(|_, _| None)),
        });
        let serving = backend.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (handshake, backend) = (acceptor.accept(stream), serving.clone());
                tokio::spawn(async move {
                    let stream = TokioIo::new(handshake.await.ok()?);
                    http1::Builder::new()
                        .serve_connection(stream, service_fn(|request| backend.serve(request)))
                        .await
                        .ok()
                });
            }
        });
        backend
    }

    pub fn respond(&self, handler: impl Fn(&str, &Value) -> Option<Value> + Send + 'static) {
        *self.handler.lock() = Box::new(handler);
    }

    /// Answers reviews with the status that `decide` derives from their spec.
    pub fn review(&self, decide: fn(&Value) -> Option<Value>) {
        self.respond(move |_, review| {
            Some(json!({"apiVersion": review["apiVersion"], "kind": review["kind"],
                "status": decide(&review["spec"])?}))
        });
    }

    async fn serve(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let body = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default();
        let response = self.handler.lock()(head.uri.path(), &body);
        self.requests.lock().push(body);
        let Some(response) = response else {
            return std::future::pending().await;
        };
        Ok(Response::builder()
            .header("content-type", "application/json")
            .body(response.to_string().into())
            .unwrap())
    }
}
