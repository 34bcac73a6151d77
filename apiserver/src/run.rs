//! From the command line to a running server, and its end.

mod backend;
mod background;
mod checks;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use keelson_base::Shutdown;
use keelson_base::tls::{ClientAuth, ServerTls};
use tokio::net::TcpListener;

use crate::auth;
use crate::controllers::bootstrap;
use crate::filters::auth_files::AuthFiles;
use crate::filters::{Filters, InFlight};
use crate::handlers::Api;
use crate::handlers::admission::{Configured, Waiting};
use crate::handlers::aggregator::Aggregator;
use crate::handlers::discovery::Discovery;
use crate::handlers::streams::Kubelets;
use crate::handlers::subresources::token::TokenOptions;
use crate::options::Options;
use crate::registry::Backend;
use crate::request::audit::Audit;
use crate::server::connection;
use crate::server::{RequestOptions, Server};
use backend::backend;
use checks::checks;

/// Runs until shutdown.
///
/// # Errors
/// What keeps the server from starting, with the flag or file at fault.
pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    let address = SocketAddr::new(options.serving.bind_address, options.serving.secure_port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}: check --bind-address and --secure-port"))?;
    serve(options, listener, shutdown).await
}

/// Runs on a listener until shutdown.
///
/// # Errors
/// As `run`.
pub async fn serve(options: Options, listener: TcpListener, shutdown: Shutdown) -> anyhow::Result<()> {
    let server_tls = ServerTls {
        cert: options.serving.tls_cert_file.clone(),
        key: options.serving.tls_private_key_file.clone(),
        client_ca: None::<(std::path::PathBuf, ClientAuth)>,
    }
    .config_with_verifier(&["h2", "http/1.1"], keelson_base::any_client())
    .context("--tls-cert-file and --tls-private-key-file")?;
    let done = bootstrap::Done::default();
    let server = build(&options, &done, &shutdown)?;
    let background = background::start(&server.api, &options, done);
    tracing::info!(address = %listener.local_addr()?, "serving");
    keelson_base::notify::ready();
    let streams = options.serving.http2_max_streams_per_connection;
    connection::serve(
        server.clone(),
        listener,
        server_tls,
        streams,
        server.api.shutdown.clone(),
    )
    .await;
    background.stop().await;
    if let Some(audit) = &server.filters.audit {
        audit.flush().await;
    }
    Ok(())
}

fn api(options: &Options, backend: Arc<Backend>) -> anyhow::Result<Api> {
    let auth = auth::build(options, &backend.reader)?;
    let admission = auth::admission(options)?.each(|plugin| backend.metrics.admission.observed(plugin));
    let address = SocketAddr::new(advertised(options), options.serving.secure_port).to_string();
    Ok(Api {
        options: RequestOptions {
            request_timeout: options.request_timeout,
            allow_privileged: options.allow_privileged,
        },
        discovery: Discovery::new(&address, auth::oidc(options, &auth, &address)),
        auth,
        admission,
        configured: Configured::default(),
        waiting: Waiting::new(options.max_mutating_requests_inflight),
        aggregator: Aggregator::new(&options.authn)?,
        tokens: TokenOptions::new(options),
        kubelets: Kubelets::new(&options.kubelet)?,
        backend,
    })
}

/// Builds the layers from the bottom up.
fn build(options: &Options, done: &bootstrap::Done, shutdown: &Shutdown) -> anyhow::Result<Arc<Server>> {
    let backend = Arc::new(backend(options, shutdown)?);
    let auth_files = AuthFiles::new(options);
    let api = Arc::new(api(options, backend)?);
    let filters = Filters {
        api: api.clone(),
        auth_files,
        audit: Audit::new(&options.audit, &api.metrics.audits)?,
        in_flight: InFlight::new(
            options.max_requests_inflight,
            options.max_mutating_requests_inflight,
        ),
    };
    Ok(Arc::new(Server {
        checks: checks(&api, done, &options.storage),
        filters,
        api,
        bootstrapped: done.clone(),
    }))
}

/// The address others reach us at: the flag's, the one we listen on, or the one the default route leaves from.
pub fn advertised(options: &Options) -> std::net::IpAddr {
    let listening = Some(options.serving.bind_address).filter(|address| !address.is_unspecified());
    options
        .serving
        .advertise_address
        .or(listening)
        .unwrap_or_else(|| {
            let route = std::net::UdpSocket::bind("0.0.0.0:0").and_then(|socket| {
                // Nothing is sent: connecting a datagram socket only looks up the route.
                socket.connect("192.0.2.1:9")?;
                socket.local_addr()
            });
            route.map_or(std::net::Ipv4Addr::LOCALHOST.into(), |address| address.ip())
        })
}
