//! Tests of the status sender against a fake API server with concurrent writers.

use super::*;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use kube::client::Body;
use serde_json::json;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::watch;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The stored pod and the recorded requests.
#[derive(Clone, Default)]
struct State {
    /// Null once it is deleted.
    pod: Value,
    patches: usize,
    /// A concurrent write, applied just before the next patch.
    meddling: Option<Value>,
    /// A field of the status that this server does not keep.
    dropped: Option<&'static str>,
    /// Answers to the next patches instead of taking them.
    refusals: VecDeque<u16>,
}

struct Server(watch::Sender<State>);

impl Server {
    fn new(state: State) -> Arc<Self> {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "spec": {"containers": []},
            "metadata": {"name": "p", "namespace": "n", "uid": "u", "resourceVersion": "1"},
        });
        Arc::new(Server(watch::Sender::new(State { pod, ..state })))
    }

    fn sender(self: &Arc<Self>) -> StatusSender {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move { Ok::<_, std::convert::Infallible>(server.answer(request).await) }
        });
        StatusSender::new(kube::Client::new(service, "default"))
    }

    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let method = request.method().clone();
        let bytes = request.into_body().collect().await.unwrap().to_bytes();
        let mut answer = (200, Value::Null);
        self.0.send_modify(|state| {
            answer = match method {
                Method::PATCH => state.patch(&serde_json::from_slice(&bytes).unwrap()),
                Method::DELETE => (200, state.pod.take()),
                _ if state.pod.is_null() => failure(404),
                _ => (200, state.pod.clone()),
            };
        });
        let mut response = Response::new(Body::from(serde_json::to_vec(&answer.1).unwrap()));
        *response.status_mut() = StatusCode::from_u16(answer.0).unwrap();
        response
    }

    /// Applies another component's write and returns the pod as a watch would deliver it.
    fn write(&self, status: &Value) -> Pod {
        self.0.send_modify(|state| state.write(status));
        self.pod()
    }

    fn pod(&self) -> Pod {
        serde_json::from_value(self.0.borrow().pod.clone()).unwrap()
    }

    async fn until(&self, what: impl FnMut(&State) -> bool) -> State {
        let mut states = self.0.subscribe();
        let reached = tokio::time::timeout(TIMEOUT, states.wait_for(what)).await;
        reached.expect("the server never got there").unwrap().clone()
    }
}

impl State {
    fn patch(&mut self, body: &Value) -> (u16, Value) {
        self.patches += 1;
        if let Some(code) = self.refusals.pop_front() {
            return failure(code);
        }
        if body["metadata"]["uid"] != self.pod["metadata"]["uid"] {
            return failure(409);
        }
        if let Some(other) = self.meddling.take() {
            self.write(&other);
        }
        self.write(&body["status"]);
        (200, self.pod.clone())
    }

    /// Merges as a strategic merge patch does, as far as these tests need it.
    fn write(&mut self, status: &Value) {
        let before = self.pod["status"].clone();
        for (field, value) in status.as_object().unwrap() {
            if field != "conditions" {
                self.pod["status"][field] = value.clone();
                continue;
            }
            let mut all = before["conditions"].as_array().cloned().unwrap_or_default();
            for condition in value.as_array().unwrap() {
                all.retain(|old| old["type"] != condition["type"]);
                all.push(condition.clone());
            }
            self.pod["status"]["conditions"] = all.into();
        }
        if let (Some(field), Some(status)) = (self.dropped, self.pod["status"].as_object_mut()) {
            status.remove(field);
        }
        if self.pod["status"] != before {
            let version: u64 = self.pod["metadata"]["resourceVersion"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
            self.pod["metadata"]["resourceVersion"] = (version + 1).to_string().into();
        }
    }

    fn ready(&self) -> bool {
        let conditions = self.pod["status"]["conditions"].as_array();
        conditions
            .into_iter()
            .flatten()
            .any(|c| c["type"] == "Ready" && c["status"] == "True")
    }
}

fn failure(code: u16) -> (u16, Value) {
    (
        code,
        json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "R", "message": "m", "code": code}),
    )
}

fn condition(ready: &str) -> Value {
    json!([{"type": "Ready", "status": ready}])
}

fn status(value: Value) -> PodStatus {
    serde_json::from_value(value).unwrap()
}

#[tokio::test]
async fn what_others_write_over_a_status_is_set_right_again() {
    let server = Server::new(State::default());
    let sender = server.sender();
    sender.set(
        &server.pod(),
        status(json!({"phase": "Running", "conditions": condition("True")})),
    );
    server.until(State::ready).await;
    // As the controller manager does when the node was silent.
    let seen = server.write(&json!({"conditions": condition("False")}));
    sender.observed(&seen);
    server.until(State::ready).await;
}

#[tokio::test]
async fn what_others_write_during_a_patch_is_seen_in_its_answer() {
    let server = Server::new(State::default());
    let sender = server.sender();
    let first = json!({"phase": "Pending", "conditions": condition("True")});
    sender.set(&server.pod(), status(first));
    server.until(State::ready).await;
    let meddling = Some(json!({"conditions": condition("False")}));
    server.0.send_modify(|state| state.meddling = meddling);
    let second = json!({"phase": "Running", "conditions": condition("True")});
    sender.set(&server.pod(), status(second));
    server.until(|state| state.patches > 1 && state.ready()).await;
}

/// The sender comes to rest before it deletes.
#[tokio::test]
async fn what_the_server_does_not_keep_is_not_sent_for_ever() {
    let server = Server::new(State {
        dropped: Some("observedGeneration"),
        ..State::default()
    });
    let sender = server.sender();
    sender.set(
        &server.pod(),
        status(json!({"phase": "Running", "observedGeneration": 1})),
    );
    sender.delete(&server.pod());
    let end = server.until(|state| state.pod.is_null()).await;
    assert_eq!(end.patches, 2);
}

#[tokio::test]
async fn field_that_an_older_server_drops_costs_one_patch_in_all() {
    let server = Server::new(State {
        dropped: Some("allocatedResources"),
        ..State::default()
    });
    let sender = server.sender();
    for phase in ["Pending", "Running", "Succeeded"] {
        sender.set(
            &server.pod(),
            status(json!({"phase": phase, "allocatedResources": {"cpu": "1"}})),
        );
        sender.flushed().await;
    }
    assert_eq!(server.0.borrow().patches, 4);
}

#[tokio::test]
async fn a_pod_that_somebody_ended_is_not_brought_back() {
    let server = Server::new(State::default());
    let sender = server.sender();
    sender.set(&server.pod(), status(json!({"phase": "Running"})));
    server
        .until(|state| state.pod["status"]["phase"] == "Running")
        .await;
    let failed = server.write(&json!({"phase": "Failed"}));
    sender.observed(&failed);
    sender.delete(&failed);
    assert_eq!(server.until(|state| state.pod.is_null()).await.patches, 1);
}

#[tokio::test]
async fn retries_status_patch_on_conflict() {
    let server = Server::new(State {
        refusals: [409, 500].into(),
        ..State::default()
    });
    let sender = server.sender();
    sender.set(&server.pod(), status(json!({"conditions": condition("True")})));
    server.until(State::ready).await;
}

#[tokio::test]
async fn another_pod_of_the_name_is_left_alone() {
    let server = Server::new(State::default());
    let sender = server.sender();
    let mut before = server.pod();
    before.metadata.uid = Some("before".into());
    let slot = Slot {
        wanted: Some(status(json!({"phase": "Running"}))),
        busy: true,
        ..Slot::new(&before)
    };
    sender.slots.lock().insert("before".into(), slot);
    let rest = tokio::time::timeout(TIMEOUT, sender.clone().drain("before".into()));
    rest.await.expect("the sender never gives up");
    assert!(sender.slots.lock().is_empty() && server.pod().status.is_none());
}

#[tokio::test]
async fn deletes_a_pod_whose_final_status_is_invalid() {
    let server = Server::new(State {
        refusals: [422; 100].into(),
        ..State::default()
    });
    let sender = server.sender();
    sender.set(&server.pod(), status(json!({"phase": "Failed"})));
    sender.delete(&server.pod());
    assert_eq!(server.until(|state| state.pod.is_null()).await.patches, 1);
}

#[tokio::test]
async fn resends_the_status_after_the_store_returns_to_a_backup() {
    let server = Server::new(State::default());
    let sender = server.sender();
    let backup = server.write(&json!({"podIP": "10.244.0.2"}));
    sender.set(&backup, status(json!({"podIP": "10.244.0.3"})));
    sender.flushed().await;
    // A watch that only lags causes no patch.
    sender.observed(&backup);
    sender.observed(&server.pod());
    sender.flushed().await;
    assert_eq!(server.0.borrow().patches, 1);

    server.0.send_modify(|state| state.pod = json!(backup));
    sender.observed(&backup);
    sender.flushed().await;
    assert_eq!(server.0.borrow().pod["status"]["podIP"], "10.244.0.3");
}
