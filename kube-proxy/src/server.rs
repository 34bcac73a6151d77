//! A small HTTP server for health and metrics: GET only, one answer per path.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use keelson_base::Shutdown;
use keelson_base::listener::{self, Connection, Policy};
use keelson_base::metrics::Registry;
use keelson_base::zpages::Pages;
use tokio::net::{TcpListener, TcpStream};

use crate::limits::CONNECTIONS_MAX;

/// An answer.
pub struct Answer {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub body: String,
    /// Endpoints behind a health-checked service; sent as a header.
    pub weight: Option<usize>,
}

impl Answer {
    /// Plain text with 200.
    pub fn text(body: impl Into<String>) -> Self {
        let (status, content_type) = (StatusCode::OK, "text/plain; charset=utf-8");
        Self {
            status,
            content_type,
            body: body.into(),
            weight: None,
        }
    }

    /// JSON.
    pub fn json(status: StatusCode, body: &serde_json::Value) -> Self {
        Self {
            status,
            content_type: "application/json",
            body: body.to_string(),
            weight: None,
        }
    }

    /// No such path.
    pub fn not_found() -> Self {
        Self {
            status: StatusCode::NOT_FOUND,
            ..Self::text("404 page not found\n")
        }
    }
}

/// Answers a path.
pub type Handler = Arc<dyn Fn(&str) -> Answer + Send + Sync>;

/// Answers the requests whose answer depends on `Accept`.
pub(crate) struct Negotiated {
    pub pages: Pages,
    pub metrics: Registry,
}

impl Negotiated {
    fn respond(&self, request: &Request<Incoming>) -> Option<Response<Full<Bytes>>> {
        let (path, headers) = (request.uri().path(), request.headers());
        if path == "/metrics" {
            return self.metrics.respond_in_protobuf(headers, &[]);
        }
        Some(response(match self.pages.respond(path, headers)? {
            Ok(page) => Answer {
                content_type: page.content_type,
                ..Answer::text(page.body)
            },
            Err(status) => Answer::json(StatusCode::NOT_ACCEPTABLE, &status.to_value()),
        }))
    }
}

/// Listens, and serves until shutdown or until the returned task is aborted.
pub async fn serve(
    address: SocketAddr,
    handler: Handler,
    shutdown: Shutdown,
) -> Result<tokio::task::JoinHandle<()>> {
    serve_negotiated(address, handler, None, shutdown).await
}

/// Like [`serve`], with `/statusz`, `/flagz` and metrics as protobuf.
pub(crate) async fn serve_negotiated(
    address: SocketAddr,
    handler: Handler,
    negotiated: Option<Arc<Negotiated>>,
    shutdown: Shutdown,
) -> Result<tokio::task::JoinHandle<()>> {
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let serve =
        move |stream, connection| serve_connection(stream, connection, handler.clone(), negotiated.clone());
    let policy = Policy::new(CONNECTIONS_MAX);
    Ok(tokio::spawn(listener::accept(listener, policy, shutdown, serve)))
}

async fn serve_connection(
    stream: TcpStream,
    connection: Connection,
    handler: Handler,
    negotiated: Option<Arc<Negotiated>>,
) {
    let respond = |request: Request<Incoming>| {
        let answer = negotiated
            .as_ref()
            .and_then(|negotiated| negotiated.respond(&request));
        std::future::ready(answer.unwrap_or_else(|| response(handler(request.uri().path()))))
    };
    connection.serve_http(stream, respond).await;
}

fn response(answer: Answer) -> Response<Full<Bytes>> {
    let mut builder = Response::builder()
        .status(answer.status)
        .header("Content-Type", answer.content_type)
        .header("X-Content-Type-Options", "nosniff");
    if let Some(weight) = answer.weight {
        builder = builder.header("X-Load-Balancing-Endpoint-Weight", weight);
    }
    builder
        .body(Full::new(answer.body.into()))
        .expect("names and values are valid headers")
}
