//! The node's Lease in kube-node-lease: its renewal is the heartbeat the control plane watches.
//!
//! Renewals are timed on a thread of their own. They use the kubelet's connection, which the async thread serves. If that
//! gives no answer in time, they open another one, so that a pod that keeps the async thread busy does not cost the Lease.

use super::with_deadline;
use crate::settings::limits;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use keelson_base::error::chain;
use keelson_client::{ConnectError, Informer};
use kube::api::{Api, PostParams};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle};
use tokio_util::task::AbortOnDropHandle;

const NAMESPACE: &str = "kube-node-lease";
/// Pauses after failures, upstream's: the namespace or the server itself may come a moment after the node.
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(7);

/// The node that holds the Lease.
#[derive(Clone)]
pub(crate) struct Holder {
    pub name: String,
    pub duration_s: i32,
    /// Returns the Node's uid, once it is known.
    pub uid: Arc<dyn Fn() -> Option<String> + Send + Sync>,
}

impl Holder {
    pub(crate) fn new(node: Informer<Node>, name: String, duration_s: i32) -> Self {
        Self {
            name: name.clone(),
            duration_s,
            uid: Arc::new(move || node.get("", &name)?.metadata.uid.clone()),
        }
    }

    fn period(&self) -> Duration {
        Duration::from_secs(u64::from(self.duration_s.max(4).unsigned_abs()) / 4)
    }

    async fn renew(self, client: kube::Client, held: Option<Lease>) -> kube::Result<Lease> {
        let (api, owner) = (Api::namespaced(client, NAMESPACE), (self.uid)());
        with_deadline(renew(&api, held, &self.name, owner.as_deref(), self.duration_s)).await
    }
}

/// The two ways to the API server.
struct Routes<C> {
    /// The kubelet's client, and the runtime that serves its connection.
    shared: (kube::Client, Handle),
    /// Makes a client with a connection of its own.
    connect: C,
    /// When the async thread last ran a task for the Lease.
    alive_at: Arc<Mutex<Instant>>,
}

impl<C: AsyncFn() -> Result<kube::Client, ConnectError>> Routes<C> {
    async fn renew(&self, holder: &Holder, held: Option<Lease>) -> kube::Result<Lease> {
        let ((client, runtime), alive_at) = (&self.shared, self.alive_at.clone());
        let alive = runtime.spawn(async move { *alive_at.lock() = Instant::now() });
        let shared = runtime.spawn(holder.clone().renew(client.clone(), held.clone()));
        let patience = holder.period().min(limits::HEARTBEAT_TIMEOUT / 2);
        if let Ok(joined) = tokio::time::timeout(patience, AbortOnDropHandle::new(shared)).await {
            return joined.map_err(|error| kube::Error::Service(error.into()))?;
        }
        if self.alive_at.lock().elapsed() > limits::STALL_MAX {
            tracing::error!("the kubelet is stuck; the node lease is not renewed until it continues");
            alive.await.map_err(|error| kube::Error::Service(error.into()))?;
        }
        tracing::warn!("the renewal of the node lease is late; using a new connection");
        let own = (self.connect)().await;
        let own = own.map_err(|error| kube::Error::Service(error.into()))?;
        holder.clone().renew(own, held).await
    }
}

/// Starts the thread that renews the Lease. It ends with the current runtime, to which `client` must belong.
pub(crate) fn start(
    holder: Holder,
    client: kube::Client,
    connect: impl AsyncFn() -> Result<kube::Client, ConnectError> + Send + 'static,
) -> io::Result<()> {
    let routes = Routes {
        shared: (client, Handle::current()),
        connect,
        alive_at: Arc::new(Instant::now().into()),
    };
    let cancelled = tokio::spawn(std::future::pending::<()>());
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let run = move || {
        let renewals = repeat(holder.period(), |held| routes.renew(&holder, held));
        runtime.block_on(futures::future::select(cancelled, Box::pin(renewals)));
    };
    std::thread::Builder::new()
        .name("lease".into())
        .spawn(run)
        .map(drop)
}

/// Renews the lease at a quarter of its duration, on the caller's thread.
pub async fn keep(client: kube::Client, node: Informer<Node>, name: String, duration_s: i32) {
    let holder = Holder::new(node, name, duration_s);
    repeat(holder.period(), |held| holder.clone().renew(client.clone(), held)).await;
}

async fn repeat<F: Future<Output = kube::Result<Lease>>>(
    period: Duration,
    renew: impl Fn(Option<Lease>) -> F,
) {
    let mut held: Option<Lease> = None;
    let mut pause = RETRY_MIN;
    loop {
        match renew(held.take()).await {
            Ok(lease) => {
                held = Some(lease);
                pause = RETRY_MIN;
                tokio::time::sleep(period).await;
            }
            Err(error) => {
                // A lease cannot be made before its namespace; that is the start of a cluster, not a fault.
                if pause == RETRY_MIN {
                    tracing::warn!(error = %chain(&error), "failed to renew the node lease; retrying");
                } else {
                    tracing::debug!(error = %chain(&error), "failed to renew the node lease; retrying");
                }
                tokio::time::sleep(pause.min(period)).await;
                pause = (pause * 2).min(RETRY_MAX);
            }
        }
    }
}

async fn renew(
    api: &Api<Lease>,
    held: Option<Lease>,
    name: &str,
    owner: Option<&str>,
    duration_s: i32,
) -> Result<Lease, kube::Error> {
    let params = PostParams::default();
    if let Some(held) = held {
        match api
            .replace(name, &params, &renewed(held, name, owner, duration_s))
            .await
        {
            // The node's agent keeps an annotation in this Lease.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            outcome => return outcome,
        }
    }
    match api.get_opt(name).await? {
        Some(current) => {
            api.replace(name, &params, &renewed(current, name, owner, duration_s))
                .await
        }
        None => {
            api.create(&params, &renewed(Lease::default(), name, owner, duration_s))
                .await
        }
    }
}

/// Keeps the labels and annotations of other writers, as upstream does.
fn renewed(mut lease: Lease, name: &str, owner: Option<&str>, duration_s: i32) -> Lease {
    lease.metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(NAMESPACE.into()),
        resource_version: lease.metadata.resource_version,
        uid: lease.metadata.uid,
        labels: lease.metadata.labels,
        annotations: lease.metadata.annotations,
        owner_references: owner.map(|uid| {
            vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Node".into(),
                name: name.to_owned(),
                uid: uid.to_owned(),
                ..OwnerReference::default()
            }]
        }),
        ..ObjectMeta::default()
    };
    lease.spec = Some(LeaseSpec {
        holder_identity: Some(name.to_owned()),
        lease_duration_seconds: Some(duration_s),
        renew_time: Some(MicroTime(Timestamp::now())),
        ..LeaseSpec::default()
    });
    lease
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http::{Method, Request, Response};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    /// A server on which another writer has annotated the Lease.
    async fn serve(request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let (code, answer) = if request.method() == Method::GET {
            let metadata = json!({"name": "a", "resourceVersion": "2", "annotations": {"other": "kept"}});
            (200_u16, json!({"metadata": metadata}))
        } else {
            let body = request.into_body().collect_bytes().await.unwrap();
            let sent: Value = serde_json::from_slice(&body).unwrap();
            match sent["metadata"]["resourceVersion"].as_str() {
                Some("2") => (200, sent),
                _ => (
                    409,
                    json!({"status": "Failure", "reason": "Conflict", "code": 409}),
                ),
            }
        };
        let body = Body::from(answer.to_string().into_bytes());
        Ok(Response::builder().status(code).body(body).unwrap())
    }

    #[tokio::test]
    async fn renewal_keeps_the_annotation_of_another_writer() {
        let api: Api<Lease> =
            Api::namespaced(kube::Client::new(tower::service_fn(serve), "default"), NAMESPACE);
        let mut held = Lease::default();
        held.metadata.resource_version = Some("1".to_owned());
        let lease = renew(&api, Some(held), "a", None, 40).await.unwrap();
        assert_eq!(lease.metadata.annotations.unwrap()["other"], "kept");
        assert!(lease.spec.unwrap().renew_time.is_some());
    }

    fn holder() -> Holder {
        Holder {
            name: "a".into(),
            duration_s: 4,
            uid: Arc::new(|| None),
        }
    }

    fn client() -> kube::Client {
        kube::Client::new(tower::service_fn(serve), "default")
    }

    #[tokio::test]
    async fn renews_while_the_async_thread_is_blocked() {
        let (sender, methods) = std::sync::mpsc::channel();
        let connect = async move || {
            let sender = sender.clone();
            let record = move |request: Request<Body>| {
                let _ = sender.send(request.method().clone());
                serve(request)
            };
            Ok(kube::Client::new(tower::service_fn(record), "default"))
        };
        start(holder(), client(), connect).unwrap();
        // This blocks the runtime's only thread.
        let next = |_| methods.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!([0, 1, 2].map(next), [Method::GET, Method::PUT, Method::PUT]);
    }

    fn routes(
        shared: (kube::Client, Handle),
        alive_at: Instant,
    ) -> Routes<impl AsyncFn() -> Result<kube::Client, ConnectError>> {
        Routes {
            shared,
            connect: async || panic!("no other connection is expected"),
            alive_at: Arc::new(alive_at.into()),
        }
    }

    #[tokio::test]
    async fn opens_no_connection_while_the_shared_one_answers() {
        let routes = routes((client(), Handle::current()), Instant::now());
        routes.renew(&holder(), None).await.unwrap();
    }

    #[tokio::test]
    async fn stuck_kubelet_loses_the_lease() {
        // Nothing drives this runtime.
        let stuck = Builder::new_current_thread().build().unwrap();
        let routes = routes(
            (client(), stuck.handle().clone()),
            Instant::now() - limits::STALL_MAX,
        );
        let renewed = tokio::time::timeout(2 * holder().period(), routes.renew(&holder(), None)).await;
        stuck.shutdown_background();
        assert!(renewed.is_err());
    }
}
