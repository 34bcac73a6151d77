//! The port for health and metrics.
//!
//! Scrapers expect the controller's `workqueue_*` series at the proxy's port, so the proxy passes them on.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, Uri};
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use keelson_base::Shutdown;
use keelson_base::dial::Connector;
use keelson_base::health::{self, Checks};
use keelson_base::listener::{self, Policy};
use keelson_base::metrics::{self, Registry};
use tokio::net::TcpListener;

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);
const CONTROLLER_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Health {
    checks: Checks,
    registry: Registry,
    /// The metrics port of a controller in another process.
    controller: Option<SocketAddr>,
    /// Set while the ports for Ingresses are left to other programs.
    is_idle: Arc<AtomicBool>,
}

impl Health {
    pub(crate) fn new(checks: Checks, registry: &Registry, controller: Option<SocketAddr>) -> Self {
        Self {
            checks,
            registry: registry.clone(),
            controller,
            is_idle: Arc::default(),
        }
    }

    pub(crate) fn with_idle(self, is_idle: Arc<AtomicBool>) -> Self {
        Self { is_idle, ..self }
    }

    pub(crate) async fn serve(self, listener: TcpListener, shutdown: Shutdown) {
        let (own, policy) = (Arc::new(self), Policy::new(health::CONNECTIONS_MAX));
        listener::accept(listener, policy, shutdown, |stream, connection| {
            let own = own.clone();
            async move {
                connection
                    .serve_http(stream, move |request| own.clone().answer(request.uri().clone()))
                    .await;
            }
        })
        .await;
    }

    async fn answer(self: Arc<Self>, uri: Uri) -> Response<Full<Bytes>> {
        if uri.path() == "/ports" {
            let is_idle = self.is_idle.load(Ordering::Relaxed);
            return Response::new(Full::from(if is_idle { "closed" } else { "open" }));
        }
        if let Some(controller) = self.controller.filter(|_| uri.path() == "/metrics")
            && let Ok(Some(series)) = tokio::time::timeout(CONTROLLER_TIMEOUT, work_queues(controller)).await
        {
            let mut response = Response::new(Full::from(series + &self.registry.render()));
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static(metrics::CONTENT_TYPE));
            return response;
        }
        health::answer(uri.path(), uri.query(), &self.checks, &self.registry)
    }
}

async fn work_queues(controller: SocketAddr) -> Option<String> {
    let client = Client::builder(TokioExecutor::new()).build::<_, Empty<Bytes>>(Connector::default());
    let response = client
        .get(format!("http://{controller}/metrics").parse().ok()?)
        .await
        .ok()?;
    let body = Limited::new(response.into_body(), CONTROLLER_BYTES_MAX)
        .collect()
        .await
        .ok()?
        .to_bytes();
    let is_queue = |line: &&str| {
        line.trim_start_matches("# HELP ")
            .trim_start_matches("# TYPE ")
            .starts_with("workqueue_")
    };
    Some(
        str::from_utf8(&body)
            .ok()?
            .split_inclusive('\n')
            .filter(is_queue)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;

    #[tokio::test]
    async fn passes_on_work_queue_series_while_the_controller_runs() {
        let health = |name, controller| {
            let registry = Registry::default();
            registry.register(name, "Help", Gauge::<i64>::default());
            Health::new(Checks::default(), &registry, controller)
        };
        let (listener, shutdown) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            Shutdown::default(),
        );
        let proxy = Arc::new(health("own", listener.local_addr().ok()));
        let controller = tokio::spawn(health("workqueue_depth", None).serve(listener, shutdown.clone()));
        let count = async || {
            let response = proxy.clone().answer(Uri::from_static("/metrics")).await;
            let text = String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap();
            ["workqueue_depth", "\nown 0", "# EOF"].map(|part| text.matches(part).count())
        };
        assert_eq!(count().await, [3, 1, 1]);
        shutdown.set();
        controller.await.unwrap();
        assert_eq!(count().await, [0, 1, 1]);
    }
}
