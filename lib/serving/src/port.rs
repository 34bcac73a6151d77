//! Listens on the secure port and serves authorized health and metrics requests.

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
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_base::health::{self, Checks};
use keelson_base::listener::{Connection, Policy, accept, http_builder};
use keelson_base::metrics::Registry;
use keelson_base::tls::{certificate_in, following_certificate};
use keelson_base::{Shutdown, any_client_naming, self_signed};
use keelson_client::Informer;
use keelson_machinery::Status;
use kube::runtime::watcher;
use kube::{Api, Client};
use rustls::server::ResolvesServerCert;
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
    gate: Arc<Gate>,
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
    let certificate = certificate(component, &flags)?;
    let address = SocketAddr::new(flags.bind_address, component.port);
    let streams = flags.http2_max_streams_per_connection;
    let gate = Arc::new(gate(component, flags.clone()).await?);
    let named = gate.clone();
    let verifier = any_client_naming(move || named.authorities().unwrap_or_default().subjects());
    let tls = flags.tls().config_verifying(certificate, verifier);
    let tls = TlsAcceptor::from(tls.context("invalid --tls-* flags")?);
    let server = Arc::new(Server {
        gate,
        checks,
        metrics,
        routes,
    });
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}: check --bind-address and --secure-port"))?;
    Ok(Box::pin(async move {
        let policy = Policy::new(limits::CONNECTIONS_MAX);
        accept(listener, policy, shutdown, |stream, connection| {
            serve_connection(stream, connection, tls.clone(), server.clone(), streams)
        })
        .await;
    }))
}

fn certificate(component: &Component, flags: &Flags) -> anyhow::Result<Arc<dyn ResolvesServerCert>> {
    Ok(match (&flags.tls_cert_file, &flags.tls_private_key_file) {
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
    })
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

async fn serve_connection(
    stream: TcpStream,
    connection: Connection,
    tls: TlsAcceptor,
    server: Arc<Server>,
    streams: u32,
) {
    let Some(stream) = connection.handshake(tls.accept(stream)).await else {
        return;
    };
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificates: Arc<[CertificateDer<'static>]> = certificates.into();
    let handler = |request: Request<Incoming>| {
        let (server, connection, certificates) = (server.clone(), connection.clone(), certificates.clone());
        async move { answer(&server, &connection, &certificates, request).await }
    };
    let mut builder = http_builder(TokioExecutor::new());
    if streams > 0 {
        builder.http2().max_concurrent_streams(streams);
    }
    connection.serve_http_with(stream, &builder, handler).await;
}

async fn answer(
    server: &Server,
    connection: &Connection,
    certificates: &[CertificateDer<'static>],
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let (request, _) = request.into_parts();
    let resource = server.routes.attributes(&request);
    let is_resource = resource.is_some();
    let authenticated = || connection.set_authenticated();
    if let Err(status) = server
        .gate
        .check(certificates, &request, resource, authenticated)
        .await
    {
        return refusal(&status);
    }
    let uri = &request.uri;
    match server.routes.respond(&request) {
        Some(reply) => reply.await.unwrap_or_else(|status| refusal(&status)),
        None if is_resource => refusal(&Status::no_such_path()),
        None => (uri.path() == "/metrics")
            .then(|| server.metrics.respond_in_protobuf(&request.headers, &[]))
            .flatten()
            .unwrap_or_else(|| health::answer(uri.path(), uri.query(), &server.checks, &server.metrics)),
    }
}

fn refusal(status: &Status) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(status.to_value().to_string())));
    *response.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(http::header::CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::flags::tests::flags;

    #[tokio::test]
    async fn answers_while_another_source_floods_the_port() {
        keelson_base::files::raise_limit();
        let address = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let component = Component {
            user_agent: "test".to_owned(),
            port: address.port(),
            tolerates_lookup_failure: true,
        };
        let (checks, flags) = (Checks::default(), flags("--bind-address=127.0.0.1"));
        let serving = listen(
            &component,
            flags,
            checks,
            Registry::default(),
            Shutdown::default(),
        );
        tokio::spawn(serving.await.unwrap());
        let tls = tokio_rustls::TlsConnector::from(Arc::new(keelson_base::any_server_config(None).unwrap()));
        let connect = async |host| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, host], 0).into()).unwrap();
            socket.connect(address).await.unwrap()
        };
        let mut held = Vec::new();
        for _ in 0..=limits::CONNECTIONS_MAX {
            held.push(connect(2).await);
        }
        let mut other = tls
            .connect("localhost".try_into().unwrap(), connect(3).await)
            .await
            .unwrap();
        other.write_all(b"GET /healthz HTTP/1.1\r\n\r\n").await.unwrap();
        let mut status = [0; 12];
        other.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        // No timeout made the room: the last connection that would have fitted is still open.
        let unread = held
            .swap_remove(limits::CONNECTIONS_MAX - 1)
            .into_std()
            .unwrap()
            .peek(&mut [0]);
        assert_eq!(unread.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}
