//! Threads for work that must go on while comparisons occupy the main thread, and an HTTPS server on one of them.

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

pub type Identity = rcgen::CertifiedKey<rcgen::KeyPair>;
pub type Request = http::Request<Incoming>;
pub type Body = UnsyncBoxBody<Bytes, hyper::Error>;
pub type Response = http::Response<Body>;

/// A task on its own thread. Dropping it ends both.
pub struct Background {
    _stop: oneshot::Sender<()>,
}

impl Background {
    pub fn start(task: impl Future<Output: Send> + Send + 'static) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.spawn(task);
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(Self { _stop: stop })
    }
}

/// Listens on loopback until it is dropped.
pub struct Server {
    pub port: u16,
    _thread: Background,
}

impl Server {
    pub fn start<F: Future<Output = Response> + Send + 'static>(
        identity: &Identity,
        handle: impl Fn(Request) -> F + Clone + Send + 'static,
    ) -> Result<Self> {
        let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![identity.cert.der().clone()], key.into())?;
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            port: listener.local_addr()?.port(),
            _thread: Background::start(serve(listener, Arc::new(tls).into(), handle))?,
        })
    }
}

async fn serve<F: Future<Output = Response> + Send + 'static>(
    listener: std::net::TcpListener,
    tls: tokio_rustls::TlsAcceptor,
    handle: impl Fn(Request) -> F + Clone + Send + 'static,
) -> Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        let (stream, _) = listener.accept().await?;
        let (tls, handle) = (tls.clone(), handle.clone());
        let service = hyper::service::service_fn(move |request| {
            let response = handle(request);
            async { Ok::<_, Infallible>(response.await) }
        });
        // The client notices a broken connection.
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

pub fn json_response(code: u16, body: Bytes) -> Response {
    http::Response::builder()
        .status(code)
        .header("content-type", "application/json")
        .body(Full::new(body).map_err(|never| match never {}).boxed_unsync())
        .expect("the status and the header are valid")
}

/// An error in the format of the API server.
pub fn failure(code: u16, reason: &str, message: &str) -> Response {
    let status = serde_json::json!({"kind": "Status", "apiVersion": "v1", "status": "Failure",
        "reason": reason, "code": code, "message": message});
    json_response(code, status.to_string().into())
}
