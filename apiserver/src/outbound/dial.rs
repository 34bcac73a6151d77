//! Opens TCP connections: to a Service through the cache, to any other host through DNS.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::rt::TokioIo;
use keelson_machinery::ObjectReader;
use tokio::net::TcpStream;
use tower::Service;

use super::service::{self, SERVICES};
use crate::limits::DIAL_TIMEOUT;

/// Resolves hosts of the form `NAME.NAMESPACE.svc`.
#[derive(Clone)]
pub struct Services {
    pub reader: Arc<dyn ObjectReader>,
    /// `--enable-aggregator-routing`: connect to an endpoint, not to the cluster IP.
    pub by_endpoint: bool,
}

/// Connects to what a URI names.
#[derive(Clone)]
pub struct Dial {
    /// For webhooks that name a Service: hosts are `NAME.NAMESPACE.svc`.
    pub services: Option<Services>,
}

impl Service<Uri> for Dial {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (host, port) = keelson_base::dial::host_and_port(&uri);
        let address = match &self.services {
            None => Ok(service::authority(&host, port)),
            Some(services) => services.resolve(&host, port),
        };
        Box::pin(async move {
            let address = address?;
            let connecting = keelson_base::dial::connect(&address);
            let connected = match tokio::time::timeout(DIAL_TIMEOUT, connecting).await {
                Ok(connected) => connected,
                Err(_) => Err(io::ErrorKind::TimedOut.into()),
            };
            let stream = connected.map_err(|error| {
                let why = match error.kind() {
                    io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
                    io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
                    _ => error.to_string(),
                };
                io::Error::new(error.kind(), format!("dial tcp {address}: {why}"))
            })?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(stream))
        })
    }
}

impl Services {
    fn resolve(&self, host: &str, port: u16) -> io::Result<String> {
        let mut parts = host.split('.').map(str::to_owned);
        let wanted = service::Service {
            name: parts.next().unwrap_or_default(),
            namespace: parts.next().unwrap_or_default(),
            port,
        };
        let by_endpoint = self.is_reached_by_endpoint(&wanted);
        service::resolve(&*self.reader, &wanted, by_endpoint).map_err(io::Error::other)
    }

    /// A headless Service has only endpoints, an ExternalName Service has none.
    pub(super) fn is_reached_by_endpoint(&self, wanted: &service::Service) -> bool {
        let found = self.reader.get(&SERVICES, Some(&wanted.namespace), &wanted.name);
        found.is_some_and(|found| {
            let spec = &found["spec"];
            spec["type"] != "ExternalName" && (self.by_endpoint || spec["clusterIP"] == "None")
        })
    }
}
