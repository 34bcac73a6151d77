//! Listens on the secure port and serves authorized health and metrics requests.

use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_base::health::{self, Checks};
use keelson_base::metrics::Registry;
use keelson_base::tls::{certificate_in, following_certificate};
use keelson_base::{Shutdown, accept, self_signed};
use keelson_client::Informer;
use keelson_machinery::Status;
use kube::runtime::watcher;
use kube::{Api, Client};
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::authorities::Authorities;
use crate::flags::Flags;
use crate::gate::Gate;
use crate::limits;
use crate::reviews::{Lifetimes, Reviews};
use crate::routes::Routes;

/// The task that serves.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Where API servers publish their authorities.
const PUBLISHED: (&str, &str) = ("kube-system", "extension-apiserver-authentication");

/// What is each component's own.
#[derive(Clone, Debug)]
pub struct Component {
    /// How it names itself to the API server.
    pub user_agent: String,
    /// `--secure-port`; 0 serves nothing.
    pub port: u16,
    /// Upstream's default of `--authentication-tolerate-lookup-failure`, which differs.
    pub tolerates_lookup_failure: bool,
}

struct Server {
    gate: Gate,
    checks: Checks,
    metrics: Registry,
    routes: Arc<dyn Routes>,
}

/// Binds the port; the returned task serves until shutdown.
///
/// # Errors
/// Flags or files that cannot be used, a port that is taken, or CAs that cannot be looked up where that is not tolerated.
pub async fn listen(
    component: &Component,
    flags: Flags,
    checks: Checks,
    metrics: Registry,
    shutdown: Shutdown,
) -> anyhow::Result<Serving> {
    listen_with(component, flags, checks, metrics, Arc::new(()), shutdown).await
}

/// Like [`listen`], with further routes.
///
/// # Errors
/// As [`listen`].
pub async fn listen_with(
    component: &Component,
    flags: Flags,
    checks: Checks,
    metrics: Registry,
    routes: Arc<dyn Routes>,
    shutdown: Shutdown,
) -> anyhow::Result<Serving> {
    if component.port == 0 {
        return Ok(Box::pin(async {}));
    }
    let tls = TlsAcceptor::from(tls(component, &flags)?);
    let address = SocketAddr::new(flags.bind_address, component.port);
    let streams = flags.http2_max_streams_per_connection;
    let server = Arc::new(Server {
        gate: gate(component, flags).await?,
        checks,
        metrics,
        routes,
    });
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}: check --bind-address and --secure-port"))?;
    Ok(Box::pin(async move {
        accept(listener, limits::CONNECTIONS_MAX, shutdown, |stream| {
            connection(stream, tls.clone(), server.clone(), streams)
        })
        .await;
    }))
}

fn tls(component: &Component, flags: &Flags) -> anyhow::Result<Arc<ServerConfig>> {
    let certificate = match (&flags.tls_cert_file, &flags.tls_private_key_file) {
        (Some(cert), Some(key)) => following_certificate(cert, key)?,
        _ => {
            let names = [
                "localhost".to_owned(),
                "127.0.0.1".to_owned(),
                flags.bind_address.to_string(),
            ];
            if flags.cert_dir.is_empty() {
                self_signed::certificate(names.into())?
            } else {
                let program = component.user_agent.split('/').next().unwrap_or_default();
                let (cert, key) = certificate_in(flags.cert_dir.as_ref(), program, names.into())
                    .with_context(|| format!("--cert-dir: cannot write to {}", flags.cert_dir))?;
                following_certificate(&cert, &key)?
            }
        }
    };
    flags.tls().config(certificate).context("invalid --tls-* flags")
}

async fn gate(component: &Component, flags: Flags) -> anyhow::Result<Gate> {
    let agent = &component.user_agent;
    let lifetimes = Lifetimes {
        token: flags.authentication_token_webhook_cache_ttl,
        allowed: flags.authorization_webhook_cache_authorized_ttl,
        denied: flags.authorization_webhook_cache_unauthorized_ttl,
    };
    let authentication = client(flags.authentication_kubeconfig.as_deref(), agent)
        .await
        .context("--authentication-kubeconfig")?;
    let authorization = if flags.authorization_kubeconfig == flags.authentication_kubeconfig {
        authentication.clone()
    } else {
        client(flags.authorization_kubeconfig.as_deref(), agent)
            .await
            .context("--authorization-kubeconfig")?
    };
    let complete = flags.client_ca_file.is_some() && flags.requestheader_client_ca_file.is_some();
    let published = match &authentication {
        Some(client) if !complete && !flags.authentication_skip_lookup => {
            let tolerant = flags.authentication_tolerate_lookup_failure;
            Some(published(client, tolerant.unwrap_or(component.tolerates_lookup_failure)).await?)
        }
        _ => None,
    };
    let reviews = |client: Option<Client>| client.map(|client| Reviews::new(client, lifetimes));
    let gate = Gate::new(flags, published, reviews(authentication), reviews(authorization));
    // Files that cannot be used are told of now, not when somebody shows a certificate.
    gate.authorities()
        .and_then(Authorities::authenticator)
        .context("--client-ca-file or --requestheader-client-ca-file cannot be used")?;
    Ok(gate)
}

/// As the flag says, or the pod's service account; `None` where this is no pod.
async fn client(kubeconfig: Option<&Path>, agent: &str) -> anyhow::Result<Option<Client>> {
    if kubeconfig.is_none() && std::env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        return Ok(None);
    }
    Ok(Some(keelson_client::connect(kubeconfig, agent).await?))
}

/// Follows what API servers publish.
async fn published(client: &Client, tolerant: bool) -> anyhow::Result<Informer<ConfigMap>> {
    let (namespace, name) = PUBLISHED;
    let api: Api<ConfigMap> = Api::namespaced(client.clone(), namespace);
    if !tolerant {
        let found = tokio::time::timeout(limits::LOOKUP_TIMEOUT, api.get(name)).await;
        let looked_up = found.map_err(anyhow::Error::from).and_then(|found| Ok(found?));
        looked_up.with_context(|| {
            format!(
                "cannot look up client CAs in the ConfigMap {namespace}/{name}: set --client-ca-file and \
                 --requestheader-client-ca-file, or --authentication-tolerate-lookup-failure"
            )
        })?;
    }
    let only = watcher::Config::default().fields(&format!("metadata.name={name}"));
    Ok(keelson_client::informer(api, only))
}

async fn connection(stream: TcpStream, tls: TlsAcceptor, server: Arc<Server>, streams: u32) {
    let stream = match tokio::time::timeout(limits::HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%error, "TLS handshake failed"),
        Err(_) => return tracing::debug!("TLS handshake timed out"),
    };
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificates: Arc<[CertificateDer<'static>]> = certificates.into();
    let service = service_fn(move |request: Request<Incoming>| {
        let (server, certificates) = (server.clone(), certificates.clone());
        async move { Ok::<_, Infallible>(answer(&server, &certificates, request).await) }
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::IDLE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(limits::IDLE_TIMEOUT);
    if streams > 0 {
        builder.http2().max_concurrent_streams(streams);
    }
    let served = builder.serve_connection(TokioIo::new(stream), service).await;
    if let Err(error) = served {
        tracing::debug!(%error, "connection ended");
    }
}

async fn answer(
    server: &Server,
    certificates: &[CertificateDer<'static>],
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (request, _) = request.into_parts();
    let resource = server.routes.attributes(&request);
    let is_resource = resource.is_some();
    if let Err(status) = server.gate.check(certificates, &request, resource).await {
        return refusal(&status);
    }
    let uri = &request.uri;
    match server.routes.respond(&request) {
        Some(reply) => reply.await.unwrap_or_else(|status| refusal(&status)),
        None if is_resource => refusal(&Status::no_such_path()),
        None => health::answer(uri.path(), uri.query(), &server.checks, &server.metrics),
    }
}

fn refusal(status: &Status) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(status.to_value().to_string())));
    *response.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, json);
    response
}
