//! Client connections: one port takes gRPC, the JSON gateway, health and metrics, over HTTP/1.1 and HTTP/2.

mod backpressure;
mod connection;
mod counted;
pub mod gateway;
pub mod http;
pub mod http2;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use ::http::{Request, Response};
use bytes::Bytes;
use keelson_base::metrics::Registry;
use keelson_base::{Shutdown, listener};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::v3electionpb::election_server::ElectionServer;
use keelson_proto::etcd::v3lockpb::lock_server::LockServer;
use keelson_store_mvcc::ApiError;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::server::Grpc;
use tower::Service;

use crate::api::Api;
use crate::limits::{CONNECTIONS_MAX, FILES_RESERVED, REQUEST_OVERHEAD_BYTES_MAX, SNAPSHOT_STREAMS_MAX};
use crate::listener::Port;
use crate::service::watch_codec::WatchCodec;
use crate::service::{
    Asker, Connection, auth, check_learner, cluster, election, kv, lease, lock, maintenance, status, unary,
    watch,
};
use crate::tls::Acceptor;
use counted::Call;

/// Time a client has for its TLS handshake: it holds a place meanwhile.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// Everything that answers on the client port.
#[derive(Clone)]
pub struct Services {
    pub api: Arc<Api>,
    pub registry: Registry,
    watch: watch::WatchService,
    /// Longest request.
    request_bytes_max: usize,
    lease: pb::lease_server::LeaseServer<lease::LeaseService>,
    cluster: pb::cluster_server::ClusterServer<cluster::ClusterService>,
    maintenance: pb::maintenance_server::MaintenanceServer<maintenance::MaintenanceService>,
    auth: pb::auth_server::AuthServer<auth::AuthService>,
    lock: LockServer<lock::LockService>,
    election: ElectionServer<election::ElectionService>,
    /// Only health and metrics (`--listen-metrics-urls`).
    metrics_only: bool,
    /// Whether the JSON gateway answers.
    pub has_gateway: bool,
}

impl Services {
    /// All services around one `Api`.
    pub fn new(api: Arc<Api>, registry: Registry, scratch: std::path::PathBuf, bcrypt_cost: u32) -> Self {
        let most = api.options.request_bytes_max + REQUEST_OVERHEAD_BYTES_MAX;
        macro_rules! limited {
            ($server:expr) => {
                $server
                    .max_decoding_message_size(most)
                    .max_encoding_message_size(usize::MAX)
            };
        }
        let maintenance = maintenance::MaintenanceService {
            api: api.clone(),
            scratch,
            snapshots: Arc::new(Semaphore::new(SNAPSHOT_STREAMS_MAX)),
        };
        let auth = auth::AuthService {
            api: api.clone(),
            cost: bcrypt_cost,
        };
        Self {
            watch: watch::WatchService(api.clone()),
            request_bytes_max: most,
            lease: limited!(pb::lease_server::LeaseServer::new(lease::LeaseService(
                api.clone()
            ))),
            cluster: limited!(pb::cluster_server::ClusterServer::new(cluster::ClusterService(
                api.clone()
            ))),
            maintenance: limited!(pb::maintenance_server::MaintenanceServer::new(maintenance)),
            auth: limited!(pb::auth_server::AuthServer::new(auth)),
            lock: limited!(LockServer::new(lock::LockService(api.clone()))),
            election: limited!(ElectionServer::new(election::ElectionService(api.clone()))),
            api,
            registry,
            metrics_only: false,
            has_gateway: true,
        }
    }

    /// The same for a port that only serves health and metrics.
    #[must_use]
    pub fn metrics_only(mut self) -> Self {
        self.metrics_only = true;
        self
    }

    async fn answer<B>(&self, mut request: Request<B>, connection: &Connection) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<tonic::codegen::StdError> + Send + 'static,
    {
        if !http2::is_grpc(request.headers()) || self.metrics_only {
            // Boxed: the future of every request has room for this one.
            return Box::pin(http::answer(self, request.map(Body::new), connection)).await;
        }
        if connection.common_name.is_some() {
            request.extensions_mut().insert(connection.clone());
        }
        self.grpc(request).await
    }

    /// Answers a gRPC request, and counts what comes of it.
    async fn grpc<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body + Send + 'static,
        B::Error: Into<tonic::codegen::StdError> + Send + 'static,
    {
        let method = self.api.shared.metrics.calls.find(request.uri().path());
        let call = method.cloned().map(Call::new);
        let response = self.dispatch(request).await;
        match call {
            Some(call) => call.follow(response),
            None => response,
        }
    }

    /// Calls the service a request names.
    async fn dispatch<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body + Send + 'static,
        B::Error: Into<tonic::codegen::StdError> + Send + 'static,
    {
        let path = request.uri().path().trim_start_matches('/');
        let (service, method) = path.split_once('/').unwrap_or((path, ""));
        if let Err(refused) = self.check(service, method, request.headers()) {
            return refused.into_http();
        }
        let answered = match service {
            "etcdserverpb.KV" => Ok(self.kv(request).await),
            "etcdserverpb.Watch" if method == "Watch" => {
                let (decoded, encoded) = (Some(self.request_bytes_max), Some(usize::MAX));
                let mut grpc = Grpc::new(WatchCodec).apply_max_message_size_config(decoded, encoded);
                Ok(grpc.streaming(self.watch.clone(), request).await)
            }
            "etcdserverpb.Lease" => self.lease.clone().call(request).await,
            "etcdserverpb.Cluster" => self.cluster.clone().call(request).await,
            "etcdserverpb.Maintenance" => detached(self.maintenance.clone().call(request)).await,
            "etcdserverpb.Auth" => detached(self.auth.clone().call(request)).await,
            "v3lockpb.Lock" => self.lock.clone().call(request).await,
            "v3electionpb.Election" => self.election.clone().call(request).await,
            "grpc.health.v1.Health" => Ok(http::grpc_health(method)),
            _ => {
                let text = format!("unknown service {service}");
                Ok(tonic::Status::unimplemented(text).into_http())
            }
        };
        match answered {
            Ok(response) => response,
            Err(infallible) => match infallible {},
        }
    }

    /// What etcd checks of every call. KV's calls check themselves: a learner serves some ranges.
    fn check(&self, service: &str, method: &str, headers: &::http::HeaderMap) -> Result<(), tonic::Status> {
        if matches!(service, "etcdserverpb.KV" | "grpc.health.v1.Health") {
            return Ok(());
        }
        if !matches!(
            (service, method),
            ("etcdserverpb.Maintenance", "Status" | "Snapshot")
        ) {
            check_learner(&self.api)?;
        }
        let wants_leader = headers.get("hasleader").is_some_and(|value| value == "true");
        if wants_leader && *self.api.shared.leader.borrow() == 0 {
            return Err(status(ApiError::NoLeader));
        }
        Ok(())
    }

    /// Answers a KV call.
    async fn kv<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body + Send + 'static,
        B::Error: Into<tonic::codegen::StdError> + Send + 'static,
    {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        let Some(method) = kv::Method::of(path) else {
            return tonic::Status::unimplemented(format!("unknown method {path}")).into_http();
        };
        let asker = Asker {
            headers: &parts.headers,
            connection: parts.extensions.get(),
        };
        let answered = match unary::read(body, self.request_bytes_max).await {
            Ok(message) => kv::call(&self.api, method, &asker, message).await,
            Err(refused) => {
                if refused.code() == tonic::Code::ResourceExhausted {
                    self.api.shared.metrics.refuse("message_bytes");
                }
                Err(refused)
            }
        };
        unary::response(answered)
    }
}

/// Runs a call in its own task, so that it completes and cleans up even if the client cancels it.
async fn detached<F>(call: F) -> F::Output
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
{
    match tokio::spawn(call).await {
        Ok(answered) => answered,
        Err(error) => Ok(tonic::Status::internal(error.to_string()).into_http()),
    }
}

/// `CONNECTIONS_MAX`, or what the process may open beside its own files.
fn connections_max() -> usize {
    let own = keelson_base::files::limit().saturating_sub(FILES_RESERVED);
    own.clamp(1, CONNECTIONS_MAX)
}

/// Serves a listener until shutdown.
pub async fn serve(
    listener: TcpListener,
    acceptor: Option<Acceptor>,
    services: Services,
    shutdown: Shutdown,
) {
    let services = Arc::new(services);
    let most = connections_max();
    let metrics = services.api.shared.metrics.clone();
    let shown = i64::try_from(most).unwrap_or(i64::MAX);
    metrics.connections_max.set(shown);
    let port = Port {
        connections_max: most,
        open: metrics.connections.clone(),
        limited: metrics.held_at("connections"),
    };
    let serve = |stream, slot| serve_one(stream, slot, acceptor.clone(), services.clone(), shutdown.clone());
    port.accept(listener, &shutdown, serve).await;
}

async fn serve_one(
    stream: TcpStream,
    slot: listener::Connection,
    acceptor: Option<Acceptor>,
    services: Arc<Services>,
    shutdown: Shutdown,
) {
    // Small answers must not wait for more.
    let _ = stream.set_nodelay(true);
    let peer = slot.peer();
    let mut client = Connection {
        common_name: None,
        peer: Some(peer),
    };
    let Some(acceptor) = acceptor else {
        return connection::serve(stream, slot, services, client, shutdown).await;
    };
    match tokio::time::timeout(TLS_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => {
            client.common_name = common_name(stream.get_ref().1.peer_certificates());
            connection::serve(stream, slot, services, client, shutdown).await;
        }
        Ok(Err(error)) => tracing::warn!(%peer, %error, "refused a client's TLS connection"),
        Err(_) => tracing::debug!(%peer, "a client did not finish its TLS handshake"),
    }
}

/// The common name of a client's certificate.
fn common_name(certificates: Option<&[rustls::pki_types::CertificateDer<'_>]>) -> Option<String> {
    let subject = keelson_identity::certificates::Subject::of_certificate(certificates?.first()?)
        .inspect_err(|error| tracing::warn!(%error, "a client's certificate names no user"))
        .ok()?;
    Some(subject.common_name().to_owned()).filter(|name| !name.is_empty())
}
