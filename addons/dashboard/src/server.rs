//! Accepts TLS connections from browsers and closes the idle ones.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use http::uri::Authority;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use keelson_base::{Shutdown, accept, self_signed, socket, tls};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

use crate::forward::Forwarder;
use crate::routes::Routes;
use crate::{Flags, limits};

/// A dashboard that is bound to its port.
pub struct Server {
    listener: TcpListener,
    shared: Arc<Shared>,
}

struct Shared {
    acceptor: TlsAcceptor,
    api_server: Authority,
    api_tls: rustls::ClientConfig,
    routes: Routes,
}

impl Server {
    /// Loads the certificates and opens the port. The API server need not be up.
    pub async fn bind(flags: &Flags) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared {
            acceptor: acceptor(flags)?,
            api_server: flags.server.clone(),
            api_tls: tls::client_config(&flags.certificate_authority, None)
                .context("--certificate-authority")?,
            routes: Routes::new(),
        });
        let address = SocketAddr::new(flags.bind_address, flags.secure_port);
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address}: check --bind-address and --secure-port"))?;
        Ok(Self { listener, shared })
    }

    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Accepts connections until shutdown.
    pub async fn serve(self, shutdown: Shutdown) {
        accept(self.listener, limits::CONNECTIONS_MAX, shutdown, |stream| {
            serve_until_idle(stream, self.shared.clone())
        })
        .await;
    }
}

fn acceptor(flags: &Flags) -> anyhow::Result<TlsAcceptor> {
    let certificate = match (&flags.tls_cert_file, &flags.tls_private_key_file) {
        (Some(cert), Some(key)) => tls::following_certificate(cert, key)?,
        _ => {
            tracing::warn!("--tls-cert-file is not set: using a self-signed certificate");
            self_signed::certificate(vec!["localhost".to_owned(), flags.bind_address.to_string()])?
        }
    };
    let verifier = tls::client_verifier(None)?;
    Ok(tls::server_config(certificate, verifier, &["h2", "http/1.1"], &tls::Offer::default())?.into())
}

async fn serve_until_idle(stream: TcpStream, shared: Arc<Shared>) {
    let activity = Notify::new();
    let idle = async {
        let mut limit = limits::FIRST_REQUEST_TIMEOUT;
        while tokio::time::timeout(limit, activity.notified()).await.is_ok() {
            limit = limits::IDLE_TIMEOUT;
        }
    };
    tokio::select! {
        () = idle => tracing::debug!("closing an idle connection"),
        served = serve_connection(stream, shared, &activity) => if let Err(error) = served {
            tracing::debug!(%error, "connection failed");
        },
    }
}

async fn serve_connection(stream: TcpStream, shared: Arc<Shared>, activity: &Notify) -> std::io::Result<()> {
    socket::long_lived(&stream);
    let peer = stream.peer_addr()?.ip();
    let stream = TokioIo::new(shared.acceptor.accept(stream).await?);
    let api = Arc::new(Forwarder::new(
        shared.api_server.clone(),
        shared.api_tls.clone(),
        peer,
    ));
    let service = service_fn(|request| {
        activity.notify_one();
        let (shared, api) = (shared.clone(), api.clone());
        async move { Ok::<_, Infallible>(shared.routes.respond(request, &api).await) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(limits::HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .max_concurrent_streams(limits::STREAMS_MAX)
        .max_header_list_size(limits::HEADER_BYTES_MAX)
        .max_send_buf_size(limits::STREAM_BUFFER_BYTES as usize);
    builder
        .serve_connection(stream, service)
        .await
        .map_err(std::io::Error::other)
}
