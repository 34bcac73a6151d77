//! The kubelet's server: HTTPS on 10250 for the API server and monitoring, health on the loopback interface.
//!
//! Every request is authenticated (client certificate, bearer token by TokenReview, or anonymous where allowed) and
//! authorized (SubjectAccessReview) before its route runs. Clients choose HTTP/1.1 for streams, which are upgrades.

mod access;
mod forward;

pub mod handshake;
mod log_query;
mod logs;
mod metrics;
mod path;
pub(crate) mod pod_resources;
pub(crate) mod pods_api;
mod routes;
pub(crate) mod stats;
mod streams;
mod system_logs;

pub use crate::compat::server::*;

use crate::loops::eviction::node::Directories;
use crate::pods::ListPods;
use crate::resources::certificates::self_signed::self_signed;
use crate::resources::certificates::serving::Serving;
use crate::resources::cgroups::Cgroups;
use crate::resources::cri::Cri;
use crate::resources::metrics::Metrics;
use crate::resources::node_settings::Settings;
use crate::resources::shares::Shares;
use crate::resources::volumes::csi::Drivers;
use crate::rules::units::stand_in::StandIn;
use crate::settings::flags::Flags;
use crate::settings::{Config, ServerConfig, limits, pools};
use crate::worker::status_sender::StatusSender;
use access::Access;
use anyhow::Context;
use bytes::Bytes;
use handshake::Handshake;
use http::{Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::core::v1::Node;
use keelson_base::Shutdown;
use keelson_base::health::Checks;
use keelson_base::listener::{Connection, Policy, accept, http_builder};
use keelson_base::tls;
use keelson_base::zpages::{self, Pages};
use keelson_client::Informer;
use rustls_pki_types::CertificateDer;
use std::sync::Arc;
use tokio::net::TcpListener;

pub(crate) type Body = BoxBody<Bytes, std::io::Error>;
pub(crate) type Answer = Response<Body>;

/// What the server reads of the node.
pub(crate) struct Inputs {
    pub config: Config,
    pub settings: Settings,
    pub client: kube::Client,
    pub node: Informer<Node>,
    pub cri: Cri,
    pub cgroups: Cgroups,
    pub csi_drivers: Arc<Drivers>,
    pub metrics: Metrics,
    pub sender: StatusSender,
    /// The pods of units, which `loops::unit_pods` fills in.
    pub stand_ins: tokio::sync::watch::Sender<Vec<Arc<StandIn>>>,
}

/// The state shared by the handlers.
pub(crate) struct Server {
    pub inputs: Inputs,
    pub pods: Arc<dyn ListPods>,
    access: Access,
    checks: Checks,
    pages: Pages,
    streams: Shares,
    answers_log_queries: bool,
    volumes: stats::volumes::Cache,
    directories: tokio::sync::OnceCell<Directories>,
    summary: parking_lot::Mutex<stats::summary::Summary>,
}

/// Binds and serves until shutdown.
pub(crate) async fn listen(
    inputs: Inputs,
    pods: Arc<dyn ListPods>,
    checks: Checks,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let config = &inputs.config;
    let settings = &config.server;
    serve_healthz(settings, &inputs, checks.clone(), shutdown.clone()).await?;
    if !settings.enabled {
        return Ok(());
    }
    let handshake = handshake(&inputs).context("cannot serve TLS")?;
    let listener = bind(&settings.address, settings.port).await?;
    let access = Access::new(inputs.client.clone(), settings, config.node_name.clone())
        .context("cannot load authentication.x509.clientCAFile")?;
    tracing::info!(address = %settings.address, port = settings.port, "serving");
    let server = Arc::new(Server {
        checks,
        pages: Pages::new(
            "kubelet",
            zpages::flag_values::<Flags>(std::env::args_os()),
            &["/configz", "/healthz", "/metrics"],
        ),
        streams: Shares::new(pools::STREAMS),
        answers_log_queries: config.file().enable_system_log_query,
        volumes: stats::volumes::Cache::with_drivers(inputs.csi_drivers.clone()),
        directories: tokio::sync::OnceCell::new(),
        summary: Default::default(),
        inputs,
        pods,
        access,
    });
    tokio::spawn(serve(listener, handshake, server, shutdown));
    Ok(())
}

/// The certificate the server shows: one the control plane signs, one that is configured, or one of its own making.
fn handshake(inputs: &Inputs) -> anyhow::Result<Handshake> {
    let config = &inputs.config;
    let (settings, dir, node) = (&config.server, &config.cert_dir, &config.node_name);
    let verifier = match &settings.client_ca {
        Some(path) => keelson_base::any_client_of(&[path])?,
        None => tls::client_verifier(None)?,
    };
    let port = tls::SecurePort {
        cipher_suites: &settings.cipher_suites,
        min_version: &settings.min_version,
        curves: &settings.curves,
        sni: &[],
        disable_http2: false,
    };
    let offered = |certificate| port.config_verifying(certificate, verifier);
    if settings.tls_bootstrap {
        let registry = inputs.metrics.registry();
        let signed = Arc::new(Serving::new(dir, node, settings.cert.as_ref(), &registry));
        let (serving, client, node) = (signed.clone(), inputs.client.clone(), inputs.node.clone());
        tokio::spawn(async move { serving.keep(client, &node).await });
        return Ok(Handshake::new(offered(signed.clone())?, Some(signed)));
    }
    let (cert, key) = match &settings.cert {
        Some(pair) => pair.clone(),
        None => self_signed(dir, node, &config.node_ips)
            .context("cannot create the self-signed serving certificate")?,
    };
    Ok(Handshake::new(
        offered(tls::following_certificate(&cert, &key)?)?,
        None,
    ))
}

async fn bind(address: &str, port: u16) -> anyhow::Result<TcpListener> {
    let address = crate::worker::handlers::join(address, port);
    TcpListener::bind(&address)
        .await
        .with_context(|| format!("cannot listen on {address}"))
}

/// `/healthz` and the metrics without TLS, for the node's own supervisor.
async fn serve_healthz(
    settings: &ServerConfig,
    inputs: &Inputs,
    checks: Checks,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    if settings.healthz_port == 0 {
        return Ok(());
    }
    let listener = bind(&settings.healthz_address, settings.healthz_port).await?;
    tokio::spawn(keelson_base::health::serve(
        listener,
        checks,
        inputs.metrics.registry(),
        shutdown,
    ));
    Ok(())
}

async fn serve(listener: TcpListener, handshake: Handshake, server: Arc<Server>, shutdown: Shutdown) {
    let policy = Policy::new(limits::SERVER_CONNECTIONS_MAX);
    accept(listener, policy, shutdown, |stream, connection| {
        let (handshake, server) = (handshake.clone(), server.clone());
        async move {
            let Some(stream) = connection.handshake(handshake.accept(stream)).await else {
                return;
            };
            let certs: Arc<[_]> = stream.get_ref().1.peer_certificates().unwrap_or_default().into();
            let handler = |request| answer(server.clone(), connection.clone(), certs.clone(), request);
            let mut builder = http_builder(TokioExecutor::new());
            builder
                .http2()
                .max_concurrent_streams(limits::SERVER_REQUESTS_PER_CONNECTION_MAX)
                .initial_connection_window_size(limits::SERVER_UNREAD_BYTES_MAX);
            connection.serve_http_with(stream, &builder, handler).await;
        }
    })
    .await;
}

async fn answer(
    server: Arc<Server>,
    connection: Connection,
    certs: Arc<[CertificateDer<'static>]>,
    request: Request<Incoming>,
) -> Answer {
    let uri = request.uri().clone();
    let path = path::RequestPath::of(&uri);
    match server.access.check(&certs, &request, &path).await {
        Ok(has_credentials) => {
            // Every pod has a valid token, so only an authorized client is exempt from the limit per source.
            if has_credentials {
                connection.set_authenticated();
            }
            routes::measured(server, &path, request).await
        }
        Err((status, why)) => text(status, why),
    }
}

/// A plain answer.
pub(crate) fn text(status: StatusCode, body: impl Into<String>) -> Answer {
    with_type(status, "text/plain; charset=utf-8", body.into())
}

pub(crate) fn json(value: &impl serde::Serialize) -> Answer {
    match serde_json::to_string(value) {
        Ok(body) => with_type(StatusCode::OK, "application/json", body),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

pub(crate) fn with_type(status: StatusCode, content_type: &'static str, body: String) -> Answer {
    let body = Full::new(Bytes::from(body))
        .map_err(|never| match never {})
        .boxed();
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    answer.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static(content_type),
    );
    answer
}
