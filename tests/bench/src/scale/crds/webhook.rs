//! A validating webhook on loopback that allows every object, as an operator's does with valid ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use k8s_openapi::ByteString;
use keelson_base::tls::ServerTls;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::api::connection::{Connection, JSON};
use crate::api::objects;
use crate::scale::plane::Plane;

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

/// It accepts connections until it is dropped.
pub struct Webhook {
    calls: Arc<AtomicUsize>,
    _server: JoinSet<()>,
}

impl Webhook {
    /// Starts the webhook, and registers it for all kinds of these groups.
    pub async fn register(plane: &Plane, connection: &Connection, groups: &[String]) -> anyhow::Result<Self> {
        let tls = ServerTls {
            cert: plane.pki("apiserver.crt"),
            key: plane.pki("apiserver.key"),
            client_ca: None,
        };
        let acceptor = TlsAcceptor::from(tls.config(&["http/1.1"])?);
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://{}/", listener.local_addr()?);
        let (calls, mut server) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
        let counter = calls.clone();
        server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(acceptor.clone(), stream, counter.clone()));
            }
        });
        let ca = ByteString(std::fs::read(plane.pki("ca.crt"))?);
        let rule = json!({"apiGroups": groups, "apiVersions": ["*"], "resources": ["*"],
            "operations": ["CREATE", "UPDATE"]});
        let configuration = json!({"metadata": {"name": "operators"}, "webhooks": [{
            "name": "operators.example.com", "clientConfig": {"url": url, "caBundle": ca}, "rules": [rule],
            "admissionReviewVersions": ["v1"], "sideEffects": "None",
        }]});
        connection
            .ensure(CONFIGURATIONS, objects::bytes(&configuration))
            .await?;
        Ok(Self {
            calls,
            _server: server,
        })
    }

    pub fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }
}

/// A failure shows in the API server's answer to the write.
async fn serve(acceptor: TlsAcceptor, stream: TcpStream, calls: Arc<AtomicUsize>) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    let stream = TokioIo::new(acceptor.accept(stream).await?);
    let service = service_fn(move |request: Request<Incoming>| {
        calls.fetch_add(1, Ordering::Relaxed);
        allow(request)
    });
    http1::Builder::new().serve_connection(stream, service).await?;
    Ok(())
}

async fn allow(request: Request<Incoming>) -> anyhow::Result<Response<Full<Bytes>>> {
    let body = request.into_body().collect().await?.to_bytes();
    let review: Value = serde_json::from_slice(&body)?;
    let answer = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "response": {"uid": review["request"]["uid"], "allowed": true}});
    let response = Response::builder().header(header::CONTENT_TYPE, JSON);
    Ok(response.body(Full::new(objects::bytes(&answer)))?)
}
