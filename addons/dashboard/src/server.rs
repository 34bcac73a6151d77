//! Accepts TLS connections from browsers.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use http::uri::Authority;
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use keelson_base::listener::{Connection, Policy, accept};
use keelson_base::{Shutdown, self_signed, tls};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::flags::Flags;
use crate::forward::{self, Forwarder};
use crate::limits;
use crate::routes::Routes;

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
        let policy = Policy::new(limits::CONNECTIONS_MAX);
        accept(self.listener, policy, shutdown, |stream, connection| {
            serve_connection(stream, connection, self.shared.clone())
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

async fn serve_connection(stream: TcpStream, connection: Connection, shared: Arc<Shared>) {
    let Some(stream) = connection.handshake(shared.acceptor.accept(stream)).await else {
        return;
    };
    let api = Arc::new(Forwarder::new(
        shared.api_server.clone(),
        shared.api_tls.clone(),
        connection.peer().ip(),
    ));
    let handler = |request: http::Request<Incoming>| {
        let (shared, api, connection) = (shared.clone(), api.clone(), connection.clone());
        async move {
            let is_forwarded = request.uri().path().starts_with(forward::PREFIX);
            let response = shared.routes.respond(request, &api).await;
            // Only requests with a token are forwarded, and the API server has accepted this one.
            let status = response.status();
            if is_forwarded && (status.is_success() || status == http::StatusCode::SWITCHING_PROTOCOLS) {
                connection.set_authenticated();
            }
            response
        }
    };
    let mut builder = keelson_base::listener::http_builder(TokioExecutor::new());
    builder.http1().max_buf_size(limits::HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .max_concurrent_streams(limits::STREAMS_MAX)
        .initial_connection_window_size(limits::STREAM_BUFFER_BYTES)
        .max_header_list_size(limits::HEADER_BYTES_MAX)
        .max_send_buf_size(limits::STREAM_BUFFER_BYTES as usize);
    connection.serve_http_with(stream, &builder, handler).await;
}
