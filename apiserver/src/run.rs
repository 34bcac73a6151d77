//! Builds the server from its flags and runs it until shutdown.

mod access;
mod backend;
mod background;
mod checks;
mod tls;

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use keelson_base::Shutdown;
use keelson_flowcontrol::Dispatcher;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::access::LegacyTokenTracker;
use crate::auth;
use crate::controllers::bootstrap;
use crate::controllers::flow_control;
use crate::filters::auth_files::AuthFiles;
use crate::filters::config_files::ConfigFile;
use crate::filters::{Filters, InFlight};
use crate::handlers::Api;
use crate::handlers::admission::{Waiting, setup};
use crate::handlers::aggregator::Aggregator;
use crate::handlers::discovery::Discovery;
use crate::handlers::streams::Kubelets;
use crate::handlers::subresources::token::TokenOptions;
use crate::options::{Features, Options};
use crate::registry::Backend;
use crate::request::audit::Audit;
use crate::server::connection;
use crate::server::zpages::ZPages;
use crate::server::{RequestOptions, Server};
use backend::backend;
use checks::checks;

/// Runs until shutdown.
///
/// # Errors
/// What keeps the server from starting, with the flag or file at fault.
pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    if keelson_base::settings::is_check_only() {
        return tokio::task::spawn_blocking(move || check(&options)).await?;
    }
    let address = SocketAddr::new(options.serving.bind_address, options.serving.secure_port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}: check --bind-address and --secure-port"))?;
    keelson_base::socket::use_longest_backlog(&listener)
        .context("cannot set the backlog of the secure port")?;
    serve(options, listener, shutdown).await
}

/// Builds the server on a runtime that is never driven, so that none of its tasks runs.
fn check(options: &Options) -> anyhow::Result<()> {
    let idle = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _entered = idle.enter();
    log_warnings(&options.warnings());
    tls::config(options)?;
    build(options, &bootstrap::Done::default(), &Shutdown::default()).map(drop)
}

/// Runs on a listener until shutdown.
///
/// # Errors
/// As `run`.
pub async fn serve(options: Options, listener: TcpListener, shutdown: Shutdown) -> anyhow::Result<()> {
    log_warnings(&options.warnings());
    log_warnings(&crate::outbound::proxy::warnings());
    let server_tls = tls::config(&options)?;
    let done = bootstrap::Done::default();
    let config_files = ConfigFile::all(&options);
    let server = build(&options, &done, &shutdown)?;
    let background = background::start(&server.api, &options, done);
    // Dropping the set ends its tasks.
    let mut reloads = JoinSet::new();
    for file in config_files {
        let api = server.api.clone();
        reloads.spawn(async move { file.keep(&api).await });
    }
    tracing::info!(address = %listener.local_addr()?, "serving");
    keelson_base::notify::ready();
    let streams = match options.serving.http2_max_streams_per_connection {
        0 => crate::limits::HTTP2_STREAMS_MAX,
        streams => streams,
    };
    let stopping = server.api.shutdown.clone();
    connection::serve(server.clone(), listener, server_tls, streams, stopping).await;
    background.stop().await;
    if let Some(audit) = &server.filters.audit {
        audit.flush().await;
    }
    Ok(())
}

fn api(options: &Options, backend: Arc<Backend>) -> anyhow::Result<Api> {
    let mut auth = auth::build(options, &backend.reader)?;
    let authorizers = access::install_authorizers(options, &backend, &mut auth)?;
    let (config, configured) = setup::load(options)?;
    let admission =
        keelson_admission::chain(&config)?.each(|plugin| backend.metrics.admission.observed(plugin));
    let address = external_address(options);
    Ok(Api {
        options: RequestOptions {
            request_timeout: options.request_timeout,
            allow_privileged: options.allow_privileged,
        },
        discovery: Discovery::new(&address, auth::oidc(options, &auth, &address)),
        token_authenticators: access::token_authenticators(options, &backend, &auth)?,
        legacy_tokens: LegacyTokenTracker::new(backend.clone(), auth.legacy_tokens.clone()),
        authorizers,
        auth,
        admission,
        remotes: setup::Remotes::load(&config.settings)?,
        configured,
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
    let (features, warnings) = Features::parse(&options.feature_gates).context("--feature-gates")?;
    log_warnings(&warnings);
    log_warnings(&api.registry.runtime_config.warnings);
    let hsts = options.serving.strict_transport_security_directives.join("; ");
    let hsts = (!hsts.is_empty()).then(|| hsts.parse()).transpose();
    let fairness = start_fairness(options, &api.backend, done);
    let filters = Filters {
        api: api.clone(),
        auth_files,
        audit: Audit::new(&options.audit, &api.metrics.audits)?,
        anonymous: access::anonymous(options, api.token_authenticators.anonymous.as_ref())?,
        in_flight: match fairness {
            Some(_) => InFlight::counting(),
            None => InFlight::new(
                options.max_requests_inflight,
                options.max_mutating_requests_inflight,
            ),
        },
        fairness,
        features,
        bootstrapped: done.clone(),
    };
    Ok(Arc::new(Server {
        checks: checks(&api, done, &options.storage),
        zpages: ZPages::new(options, features),
        strict_transport_security: hsts.context("--strict-transport-security-directives")?,
        reject_forwarded_redirects: options.aggregator_reject_forwarding_redirect,
        filters,
        api,
        bootstrapped: done.clone(),
    }))
}

fn log_warnings(warnings: &[String]) {
    for warning in warnings {
        tracing::warn!("{warning}");
    }
}

/// `None` if it is switched off, or if there is no concurrency limit to divide.
fn start_fairness(
    options: &Options,
    backend: &Arc<Backend>,
    done: &bootstrap::Done,
) -> Option<Arc<Dispatcher>> {
    let seats = options
        .max_requests_inflight
        .saturating_add(options.max_mutating_requests_inflight);
    let is_served = !backend
        .registry
        .runtime_config
        .disables_version("flowcontrol.apiserver.k8s.io", "v1");
    if !options.enable_priority_and_fairness || !is_served || seats == 0 {
        tracing::info!("API priority and fairness is off");
        return None;
    }
    let dispatcher = Arc::new(Dispatcher::new(seats, backend.metrics.registry()));
    flow_control::configure(backend, &dispatcher);
    let (backend, followed, done) = (backend.clone(), dispatcher.clone(), done.clone());
    tokio::spawn(crate::tasks::keep("flow control", move || {
        flow_control::run(backend.clone(), followed.clone(), done.clone())
    }));
    Some(dispatcher)
}

/// `HOST:PORT` for the URLs in discovery documents.
fn external_address(options: &Options) -> String {
    let port = options.serving.secure_port;
    let host = options
        .serving
        .external_hostname
        .clone()
        .unwrap_or_else(|| advertised(options).to_string());
    match host.parse() {
        Ok(address) => SocketAddr::new(address, port).to_string(),
        Err(_) if host.contains(':') => host,
        Err(_) => format!("{host}:{port}"),
    }
}

/// `--advertise-address`, or else the bind address, or else the source address of the default route.
pub fn advertised(options: &Options) -> std::net::IpAddr {
    let listening = Some(options.serving.bind_address).filter(|address| !address.is_unspecified());
    options
        .serving
        .advertise_address
        .or(listening)
        .or_else(|| keelson_base::host::default_address(false))
        .or_else(|| keelson_base::host::default_address(true))
        .unwrap_or(std::net::Ipv4Addr::LOCALHOST.into())
}
