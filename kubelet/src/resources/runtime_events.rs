//! Detects container exits: through CRI events, containerd's own event service before containerd 2, or periodic listing.
//!
//! Starts need no events, because the kubelet causes them.

use crate::resources::cri::Cri;
use crate::rules::runtime::features;
use crate::rules::runtime::labels;
use crate::settings::limits;
use keelson_proto::cri::v1::{ContainerEventType, ContainerFilter, PodSandboxFilter, PodSandboxState};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// The namespace containerd keeps Kubernetes' containers in.
const CONTAINERD_NAMESPACE: &str = "k8s.io";
/// Pauses between status requests after containerd has announced an exit. On a busy machine CRI lags by seconds.
const EXIT_RETRIES_MS: [u64; 10] = [5, 15, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000];

/// A change in the runtime.
pub enum RuntimeEvent {
    /// This container, or this sandbox, of this pod changed.
    Changed { pod_uid: String, id: String },
    /// State of everything by pod uid: ids with their states.
    Listed(HashMap<String, Vec<(String, i32)>>),
}

/// The receiver of runtime changes.
pub trait Listener: Send + Sync + 'static {
    fn hear(&self, event: RuntimeEvent);
    /// Whose container or sandbox this is, as far as is known without asking the runtime.
    fn owner(&self, id: &str) -> Owner;
}

/// The pod that a container or sandbox belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    Unknown,
    /// A terminating pod, whose worker observes the exit itself.
    Deleted,
    /// Of the pod with this uid.
    Pod(String),
}

type SharedListener = Arc<dyn Listener>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Source {
    Cri,
    Containerd,
    Relist,
}

/// Follows the runtime's events, reconnecting as needed.
pub async fn follow(cri: Cri, listener: SharedListener) {
    let mut source = match cri.version().await {
        Ok(version) if !features::has_reliable_cri_events(&version) => Source::Containerd,
        _ => Source::Cri,
    };
    let relist = tokio::sync::watch::Sender::new(limits::RELIST_WITHOUT_EVENTS);
    tokio::spawn(relist_on_time(cri.clone(), listener.clone(), relist.subscribe()));
    loop {
        let result = match source {
            Source::Cri => cri_events(&cri, &listener, &relist).await,
            Source::Containerd => containerd_events(&cri, &listener, &relist).await,
            // Returning would drop `relist` and end the periodic listing.
            Source::Relist => std::future::pending().await,
        };
        relist.send_replace(limits::RELIST_WITHOUT_EVENTS);
        match result {
            Err(status) if status.code() == Code::Unimplemented => {
                source = if source == Source::Cri {
                    Source::Containerd
                } else {
                    Source::Relist
                };
                tracing::info!(?source, "container event API is not implemented; falling back");
            }
            Err(status) => {
                tracing::warn!(error = %crate::resources::cri::describe(&status),
                    "container event stream failed; reconnecting");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Ok(()) => tokio::time::sleep(Duration::from_secs(1)).await,
        }
    }
}

/// Awaits an event stream and slows the periodic listing down.
///
/// Go servers send their response headers with the first event, so a call that is not refused soon counts as accepted.
async fn subscribe<T>(
    call: impl Future<Output = Result<T, Status>>,
    relist: &tokio::sync::watch::Sender<Duration>,
) -> Result<T, Status> {
    let mut call = std::pin::pin!(call);
    let early = tokio::time::timeout(limits::RELIST_WITHOUT_EVENTS, &mut call)
        .await
        .ok()
        .transpose()?;
    relist.send_replace(limits::RELIST_WITH_EVENTS);
    match early {
        Some(stream) => Ok(stream),
        None => call.await,
    }
}

async fn cri_events(
    cri: &Cri,
    listener: &SharedListener,
    relist: &tokio::sync::watch::Sender<Duration>,
) -> Result<(), Status> {
    let mut stream = subscribe(cri.events(), relist).await?;
    // Unless `enable_pod_events` is set, CRI-O accepts the call and ends it at once.
    let mut outcome = Err(Status::unimplemented("the stream ended without any event"));
    while let Some(event) = stream.message().await? {
        outcome = Ok(());
        if event.container_event_type() == ContainerEventType::ContainerStoppedEvent {
            let metadata = event.pod_sandbox_status.and_then(|s| s.metadata);
            if let Some(metadata) = metadata {
                listener.hear(RuntimeEvent::Changed {
                    pod_uid: metadata.uid,
                    id: event.container_id,
                });
            }
        }
    }
    outcome
}

/// containerd's `containerd.services.events.v1.Events/Subscribe`, filtered to what comes last of an end: the task is
/// deleted after its exit, and only then does CRI show the end.
async fn containerd_events(
    cri: &Cri,
    listener: &SharedListener,
    relist: &tokio::sync::watch::Sender<Duration>,
) -> Result<(), Status> {
    let mut client = tonic::client::Grpc::new(cri.channel());
    client
        .ready()
        .await
        .map_err(|e| Status::unavailable(e.to_string()))?;
    let codec = tonic_prost::ProstCodec::<wire::SubscribeRequest, wire::Envelope>::default();
    let path = http::uri::PathAndQuery::from_static("/containerd.services.events.v1.Events/Subscribe");
    let filter = format!("namespace=={CONTAINERD_NAMESPACE},topic==\"/tasks/delete\"");
    let request = tonic::Request::new(wire::SubscribeRequest {
        filters: vec![filter],
    });
    let mut stream = subscribe(client.server_streaming(request, path, codec), relist)
        .await?
        .into_inner();
    while let Some(envelope) = stream.message().await? {
        let Some(deleted) = envelope
            .event
            .and_then(|e| <wire::TaskDelete as prost::Message>::decode(e.value).ok())
        else {
            continue;
        };
        // Processes of exec have an id of their own; first processes have the container's, or none.
        if deleted.id.is_empty() || deleted.id == deleted.container_id {
            tokio::spawn(report_exit(cri.clone(), listener.clone(), deleted.container_id));
        }
    }
    Ok(())
}

/// Reports an exit once CRI shows it.
pub(crate) async fn report_exit(cri: Cri, listener: SharedListener, id: String) {
    let mut pod_uid = match listener.owner(&id) {
        Owner::Deleted => return,
        Owner::Pod(uid) => Some(uid),
        Owner::Unknown => None,
    };
    for wait in EXIT_RETRIES_MS {
        let (running, labels) = match cri.container_status(&id).await {
            Ok(status) => (status.finished_at == 0, status.labels),
            Err(status) if status.code() == Code::NotFound => match cri.pod_sandbox_status(&id).await {
                Ok(status) => (status.state() == PodSandboxState::SandboxReady, status.labels),
                Err(_) => return,
            },
            Err(_) => return,
        };
        pod_uid = pod_uid.or_else(|| labels.get(labels::POD_UID).cloned());
        if !running || pod_uid.is_none() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(wait)).await;
    }
    if let Some(pod_uid) = pod_uid {
        listener.hear(RuntimeEvent::Changed { pod_uid, id });
    }
}

/// Lists periodically, and whenever the event source changes, because events may have been missed.
async fn relist_on_time(
    cri: Cri,
    listener: SharedListener,
    mut period: tokio::sync::watch::Receiver<Duration>,
) {
    let (mut failed, mut previous) = (false, Instant::now());
    loop {
        // A restarted containerd accepts subscriptions before it can list.
        let wait = if failed {
            limits::RELIST_WITHOUT_EVENTS
        } else {
            *period.borrow_and_update()
        };
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            changed = period.changed() => if changed.is_err() { return },
        }
        let started = Instant::now();
        let listed = list(&cri).await;
        cri.metrics.relist(started.elapsed(), started - previous);
        previous = started;
        failed = listed.is_err();
        match listed {
            Ok(all) => listener.hear(RuntimeEvent::Listed(all)),
            Err(status) => {
                tracing::warn!(error = %crate::resources::cri::describe(&status), "failed to list containers")
            }
        }
    }
}

/// Everything the runtime has, by pod.
pub async fn list(cri: &Cri) -> Result<HashMap<String, Vec<(String, i32)>>, Status> {
    let mut all: HashMap<String, Vec<(String, i32)>> = HashMap::new();
    for sandbox in cri.list_pod_sandbox(PodSandboxFilter::default()).await? {
        if let Some(uid) = sandbox.labels.get(labels::POD_UID) {
            all.entry(uid.clone())
                .or_default()
                .push((sandbox.id, sandbox.state));
        }
    }
    for container in cri.list_containers(ContainerFilter::default()).await? {
        if let Some(uid) = container.labels.get(labels::POD_UID) {
            all.entry(uid.clone())
                .or_default()
                .push((container.id, container.state));
        }
    }
    all.values_mut().for_each(|listing| listing.sort());
    Ok(all)
}

/// The few messages of containerd's event service that are needed.
mod wire {
    use bytes::Bytes;

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct SubscribeRequest {
        #[prost(string, repeated, tag = "1")]
        pub filters: Vec<String>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Envelope {
        #[prost(message, optional, tag = "4")]
        pub event: Option<Any>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct Any {
        #[prost(string, tag = "1")]
        pub type_url: String,
        #[prost(bytes = "bytes", tag = "2")]
        pub value: Bytes,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub struct TaskDelete {
        #[prost(string, tag = "1")]
        pub container_id: String,
        #[prost(string, tag = "5")]
        pub id: String,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listing_slows_down_before_the_first_event() {
        let (relist, mut period) = tokio::sync::watch::channel(limits::RELIST_WITHOUT_EVENTS);
        tokio::spawn(async move { subscribe::<()>(std::future::pending(), &relist).await });
        tokio::time::timeout(Duration::from_secs(60), period.changed())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(*period.borrow(), limits::RELIST_WITH_EVENTS);
    }
}
