//! An aggregated API server of a test's own: `flunders` of `wardle.example.com/v1alpha1`, over TLS.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use keelson_base::tls::ServerTls;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio_rustls::TlsAcceptor;

const GROUP_VERSION: &str = "wardle.example.com/v1alpha1";

/// A running server.
pub struct Extension {
    pub port: u16,
    /// What its certificate is signed by, as APIServices carry it.
    pub ca_bundle: String,
    state: Arc<State>,
}

struct State {
    is_ill: AtomicBool,
    is_aggregated: AtomicBool,
    lacks_version: AtomicBool,
    /// Has every watch send another event.
    events: watch::Sender<usize>,
    /// A watch was given up by its client.
    gone: Notify,
}

/// Tells that a watch ended.
struct Watching(Arc<State>);

impl Drop for Watching {
    fn drop(&mut self) {
        self.0.gone.notify_one();
    }
}

impl Extension {
    /// Listens on localhost, with a certificate for the Service `sample-api` of the namespace `default`.
    pub async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (cert, key) = (dir.path().join("tls.crt"), dir.path().join("tls.key"));
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let names = vec!["sample-api.default.svc".to_owned()];
        let made = rcgen::CertificateParams::new(names)
            .unwrap()
            .self_signed(&pair)
            .unwrap();
        std::fs::write(&cert, made.pem()).unwrap();
        std::fs::write(&key, pair.serialize_pem()).unwrap();
        let tls = ServerTls {
            cert,
            key,
            client_ca: None,
        };
        let tls = tls.config_with_verifier(&["h2", "http/1.1"], keelson_base::any_client());
        let acceptor = TlsAcceptor::from(tls.unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(State {
            is_ill: AtomicBool::new(false),
            is_aggregated: AtomicBool::new(false),
            lacks_version: AtomicBool::new(false),
            events: watch::Sender::new(1),
            gone: Notify::new(),
        });
        let shared = state.clone();
        tokio::spawn(async move {
            let _dir = dir;
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, state) = (acceptor.clone(), shared.clone());
                tokio::spawn(async move {
                    // Who does not trust the certificate goes away here.
                    let Ok(stream) = acceptor.accept(stream).await else {
                        return;
                    };
                    let certificates = stream.get_ref().1.peer_certificates();
                    let has_shown = certificates.is_some_and(|shown| !shown.is_empty());
                    let service = service_fn(move |request| answer(state.clone(), has_shown, request));
                    let builder = auto::Builder::new(TokioExecutor::new());
                    let _ = builder
                        .serve_connection_with_upgrades(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        Self {
            port,
            ca_bundle: STANDARD.encode(made.pem()),
            state,
        }
    }

    /// From now on it answers 503, or no longer.
    pub fn set_ill(&self, is_ill: bool) {
        self.state.is_ill.store(is_ill, Ordering::Relaxed);
    }

    /// Serves aggregated discovery, with another resource than the version's own document has.
    pub fn serve_aggregated_discovery(&self) {
        self.state.is_aggregated.store(true, Ordering::Relaxed);
    }

    /// From now on the version's own discovery document fails.
    pub fn fail_version_discovery(&self) {
        self.state.lacks_version.store(true, Ordering::Relaxed);
    }

    pub fn send_event(&self) {
        self.state.events.send_modify(|count| *count += 1);
    }

    /// Returns once a watch has ended.
    pub async fn watch_ended(&self) {
        self.state.gone.notified().await;
    }
}

/// What it says in OpenAPI v2.
fn swagger() -> Value {
    let schema = json!({"$ref": "#/definitions/com.example.wardle.v1alpha1.Flunder"});
    let get = json!({"get": {"responses": {"200": {"description": "OK", "schema": schema}}}});
    let kinds = json!([{"group": "wardle.example.com", "version": "v1alpha1", "kind": "Flunder"}]);
    json!({
        "swagger": "2.0",
        "paths": {"/apis/wardle.example.com/v1alpha1/namespaces/{namespace}/flunders/{name}": get, "/healthz": {}},
        "definitions": {"com.example.wardle.v1alpha1.Flunder": {"type": "object",
            "x-kubernetes-group-version-kind": kinds}},
    })
}

fn all_groups() -> Value {
    let kind = json!({"group": "wardle.example.com", "version": "v1alpha1", "kind": "Fischer"});
    let fischers = json!({"resource": "fischers", "responseKind": kind, "scope": "Cluster", "verbs": ["get"],
        "subresources": [{"subresource": "status", "responseKind": kind, "verbs": ["patch"]}]});
    let versions = json!([{"version": "v1alpha1", "resources": [fischers]}]);
    json!({"items": [{"metadata": {"name": "wardle.example.com"}, "versions": versions}]})
}

fn flunder(name: &str) -> Value {
    json!({"apiVersion": GROUP_VERSION, "kind": "Flunder", "metadata": {"name": name}})
}

async fn answer(
    state: Arc<State>,
    has_shown: bool,
    mut request: Request<Incoming>,
) -> Result<Response<BoxBody<Bytes, Infallible>>, Infallible> {
    let path = request.uri().path().to_owned();
    let query = request.uri().query().unwrap_or_default().to_owned();
    let parts: Vec<&str> = path.trim_matches('/').split('/').skip(3).collect();
    let (code, value) = match (request.method(), &parts[..]) {
        _ if state.is_ill.load(Ordering::Relaxed) => (503, json!("ill")),
        (&Method::GET, []) if path == "/apis" && state.is_aggregated.load(Ordering::Relaxed) => {
            (200, all_groups())
        }
        (&Method::GET, []) if path == "/openapi/v2" => (200, swagger()),
        (&Method::GET, []) if path == "/openapi/v3" => (
            200,
            json!({"paths": {"apis/wardle.example.com/v1alpha1": {
                "serverRelativeURL": "/openapi/v3/apis/wardle.example.com/v1alpha1?hash=1",
            }}}),
        ),
        (&Method::GET, ["wardle.example.com", "v1alpha1"]) if path.starts_with("/openapi") => {
            (200, json!({"openapi": "3.0.0", "info": {"title": "wardle"}}))
        }
        (&Method::GET, []) if state.lacks_version.load(Ordering::Relaxed) => (500, json!("broken")),
        (&Method::GET, []) => (
            200,
            json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": GROUP_VERSION, "resources": [
                {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder",
                    "verbs": ["create", "delete", "get", "list", "watch"]},
            ]}),
        ),
        (&Method::GET, ["namespaces", _, "flunders"]) if query.contains("watch") => {
            return Ok(Response::new(events(state)));
        }
        (&Method::GET, ["namespaces", _, "flunders"]) => {
            let items = [flunder("a"), flunder("b")];
            (
                200,
                json!({"kind": "FlunderList", "apiVersion": GROUP_VERSION, "items": items}),
            )
        }
        (&Method::GET, ["namespaces", _, "flunders", "who"]) => {
            let mut echo = flunder("who");
            echo["told"] = headers(request.headers());
            echo["hasCertificate"] = has_shown.into();
            echo["http"] = format!("{:?}", request.version()).into();
            (200, echo)
        }
        (&Method::GET, ["namespaces", _, "flunders", "moved"]) => {
            let redirect = Response::builder()
                .status(302)
                .header(header::LOCATION, "https://elsewhere.invalid/");
            return Ok(redirect.body(Full::default().boxed()).unwrap());
        }
        (&Method::GET, ["namespaces", _, "flunders", _, "shell"]) => return Ok(shell(&mut request)),
        (&Method::POST, ["namespaces", _, "flunders"]) => {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            (201, serde_json::from_slice(&body).unwrap())
        }
        _ => (404, json!({"kind": "Status", "code": 404})),
    };
    let mut response = Response::new(Full::new(Bytes::from(value.to_string())).boxed());
    *response.status_mut() = StatusCode::from_u16(code).unwrap();
    let json = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(response)
}

/// What the request says, by name; of names said twice all values.
fn headers(headers: &HeaderMap) -> Value {
    let mut echo = json!({});
    for (name, value) in headers {
        let value = value.to_str().unwrap();
        match &mut echo[name.as_str()] {
            Value::Array(values) => values.push(value.into()),
            none => *none = json!([value]),
        }
    }
    echo
}

/// One event now, and one each time the test says so.
fn events(state: Arc<State>) -> BoxBody<Bytes, Infallible> {
    let count = state.events.subscribe();
    let state = (0, count, Watching(state));
    let events = futures::stream::unfold(state, |(sent, mut count, watching)| async move {
        count.wait_for(|count| *count > sent).await.ok()?;
        let event = json!({"type": "ADDED", "object": flunder(&sent.to_string())});
        let frame = Frame::data(Bytes::from(format!("{event}\n")));
        Some((frame, (sent + 1, count, watching)))
    });
    BodyExt::boxed(StreamBody::new(Box::pin(events.map(Ok)) as SyncEvents))
}

type SyncEvents =
    std::pin::Pin<Box<dyn futures::Stream<Item = Result<Frame<Bytes>, Infallible>> + Send + Sync>>;

/// Becomes a connection that gives everything back.
fn shell(request: &mut Request<Incoming>) -> Response<BoxBody<Bytes, Infallible>> {
    let upgraded = hyper::upgrade::on(request);
    tokio::spawn(async move {
        let mut stream = TokioIo::new(upgraded.await.unwrap());
        let mut bytes = [0; 5];
        stream.read_exact(&mut bytes).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        stream.shutdown().await.unwrap();
    });
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "echo")
        .body(Full::default().boxed())
        .unwrap()
}
