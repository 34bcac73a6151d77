//! Serves the node's pods by gRPC on `<root-dir>/pods-api/pods-api.sock`, with the statuses that the kubelet has now.

use crate::pods::ListPods;
use crate::rules::pod;
use crate::settings::limits;
use crate::system::socket;
use crate::worker::status_sender::StatusSender;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use keelson_proto::pods::pods_server::{Pods, PodsServer};
use keelson_proto::pods::{self as pb, EventType};
use keelson_schema::protobuf;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status, transport::Server};

/// A watch compares all pods at most this often.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// By uid.
type Snapshot = BTreeMap<String, Pod>;

#[derive(Clone)]
struct Api {
    pods: Arc<dyn ListPods>,
    sender: StatusSender,
    watches: Arc<Semaphore>,
}

pub(crate) fn serve(root_dir: &Path, sender: StatusSender, pods: Arc<dyn ListPods>) -> std::io::Result<()> {
    let watches = Arc::new(Semaphore::new(limits::POD_WATCHES_MAX));
    let service = PodsServer::new(Api {
        pods,
        sender,
        watches,
    });
    socket::serve_as(
        &root_dir.join("pods-api"),
        "pods-api.sock",
        Server::builder().add_service(service),
    )
}

fn encode(pod: &Pod) -> Result<Bytes, Status> {
    let internal = |error: protobuf::Error| Status::internal(error.to_string());
    let framed = protobuf::encode(&serde_json::json!(pod)).map_err(internal)?;
    Ok(Bytes::copy_from_slice(
        protobuf::unframe(&framed).map_err(internal)?.1,
    ))
}

/// The events that lead from one snapshot to the next. A slow client thus skips states, and nothing queues up.
fn changes(old: &Snapshot, new: &Snapshot) -> Vec<Result<pb::WatchPodsEvent, Status>> {
    let deleted = old
        .iter()
        .filter(|(uid, _)| !new.contains_key(*uid))
        .map(|(_, pod)| (EventType::Deleted, pod));
    let changed = new.iter().filter_map(|(uid, pod)| match old.get(uid) {
        None => Some((EventType::Added, pod)),
        Some(before) => (before != pod).then_some((EventType::Modified, pod)),
    });
    deleted
        .chain(changed)
        .map(|(type_, pod)| Ok(event(type_, encode(pod)?)))
        .collect()
}

fn event(type_: EventType, pod: Bytes) -> pb::WatchPodsEvent {
    pb::WatchPodsEvent {
        r#type: type_.into(),
        pod,
    }
}

impl Api {
    fn snapshot(&self) -> Snapshot {
        let entry = |pod: Arc<Pod>| (pod::uid(&pod).to_owned(), self.sender.with_latest(&pod));
        self.pods.list().into_iter().map(entry).collect()
    }
}

#[tonic::async_trait]
impl Pods for Api {
    type WatchPodsStream = BoxStream<'static, Result<pb::WatchPodsEvent, Status>>;

    async fn list_pods(
        &self,
        _: Request<pb::ListPodsRequest>,
    ) -> Result<Response<pb::ListPodsResponse>, Status> {
        self.pods.wait_for_sources().await;
        let pods = self.snapshot().values().map(encode).collect::<Result<_, _>>()?;
        Ok(Response::new(pb::ListPodsResponse { pods }))
    }

    async fn get_pod(
        &self,
        request: Request<pb::GetPodRequest>,
    ) -> Result<Response<pb::GetPodResponse>, Status> {
        self.pods.wait_for_sources().await;
        let uid = request.into_inner().pod_uid;
        let found = self.pods.list().into_iter().find(|pod| pod::uid(pod) == uid);
        let found = found.ok_or_else(|| Status::not_found(format!("pod with UID {uid} not found")))?;
        let pod = encode(&self.sender.with_latest(&found))?;
        Ok(Response::new(pb::GetPodResponse { pod }))
    }

    async fn watch_pods(
        &self,
        _: Request<pb::WatchPodsRequest>,
    ) -> Result<Response<Self::WatchPodsStream>, Status> {
        let permit = self.watches.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted("too many watches"))?;
        self.pods.wait_for_sources().await;
        let (signal, first) = (self.sender.changes(), self.snapshot());
        let mut initial = changes(&Snapshot::new(), &first);
        initial.push(Ok(event(EventType::InitialSyncComplete, Bytes::new())));
        let state = (self.clone(), signal, first, permit);
        let later = stream::unfold(state, |(api, mut signal, old, permit)| async move {
            tokio::time::sleep(WATCH_INTERVAL_MIN).await;
            signal.changed().await.ok()?;
            let new = api.snapshot();
            Some((stream::iter(changes(&old, &new)), (api, signal, new, permit)))
        });
        Ok(Response::new(
            stream::iter(initial).chain(later.flatten()).boxed(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn watch_reports_each_difference_as_a_bare_pod_message() {
        let snapshot = |pods: [(&str, &str); 3]| -> Snapshot {
            let pod = |uid, phase| {
                serde_json::from_value(json!({"metadata": {"uid": uid}, "status": {"phase": phase}}))
            };
            pods.map(|(uid, phase)| (uid.to_owned(), pod(uid, phase).unwrap()))
                .into()
        };
        let old = snapshot([("a", "Running"), ("b", "Pending"), ("c", "Running")]);
        let new = snapshot([("b", "Running"), ("c", "Running"), ("d", "Pending")]);
        let describe = |event: pb::WatchPodsEvent| {
            let pod = protobuf::decode(&protobuf::frame("v1", "Pod", &event.pod)).unwrap();
            format!(
                "{:?} {}",
                event.r#type(),
                pod["metadata"]["uid"].as_str().unwrap()
            )
        };
        let events: Vec<_> = changes(&old, &new).into_iter().flatten().map(describe).collect();
        assert_eq!(events, ["Deleted a", "Modified b", "Added d"]);
    }
}
