//! The writes that decisions cause, against an API server that refuses all of them.

mod preemption;

use http_body_util::BodyExt;
use keelson_base::metrics::Registry;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;
use crate::cache::unbound_claims::VolumeChoice;
use crate::testing::{object, pod};

struct Refusing {
    context: Context,
    /// The path and body of each request.
    requests: Arc<Mutex<Vec<(String, Value)>>>,
    events: keelson_client::fair_queue::Receiver<Occurrence>,
}

impl Refusing {
    async fn new() -> Self {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = requests.clone();
        let server = tower::service_fn(move |request: http::Request<Body>| {
            let log = log.clone();
            async move {
                let path = request.uri().path().to_owned();
                let body = request.into_body().collect().await.unwrap().to_bytes();
                log.lock()
                    .push((path, serde_json::from_slice(&body).unwrap_or_default()));
                let status = json!({"kind": "Status", "code": 403}).to_string();
                http::Response::builder()
                    .status(403)
                    .body(Body::from(status.into_bytes()))
            }
        });
        let (client, (recorder, events)) = (Client::new(server, "default"), Recorder::unconnected());
        let context = Context {
            volume_waits: Arc::new(Semaphore::new(1)),
            extenders: Arc::new(Extenders::new(&[], client.clone()).await.unwrap()),
            client,
            recorder,
            metrics: Metrics::new(&Registry::default()),
            synced: Arc::default(),
        };
        Self {
            context,
            requests,
            events,
        }
    }

    /// Refuses a pod whose status says "no room".
    async fn refuse(&self, message: &str, cause: Cause) -> Input {
        let mut pod = pod("a", "{}");
        pod.unscheduled = Some(("Unschedulable".into(), "no room".into()));
        let decision = Decision::Refuse {
            pod: Arc::new(pod),
            message: message.to_owned(),
            nomination: Nomination::Clear,
            victims: Vec::new(),
            deallocation: None,
        };
        carry_out(self.context.clone(), decision, None, Instant::now(), 2, cause).await
    }
}

#[tokio::test]
async fn slow_pass_with_the_same_refusal_makes_no_request() {
    let api = Refusing::new().await;
    api.refuse("no room", Cause::SlowPass).await;
    assert_eq!((api.requests.lock().len(), api.events.taken()), (0, 0));
    api.refuse("no room", Cause::Event).await;
    assert_eq!((api.requests.lock().len(), api.events.taken()), (0, 1));
    api.refuse("no nodes", Cause::SlowPass).await;
    assert_eq!((api.requests.lock().len(), api.events.taken()), (1, 2));
}

#[tokio::test]
async fn retries_a_pod_whose_status_was_not_written() {
    let result = Refusing::new().await.refuse("no nodes", Cause::Event).await;
    assert!(matches!(result, Input::RefusalFailed(..)));
}

#[tokio::test]
async fn failed_provisioning_clears_the_nomination_and_needs_no_deletion() {
    let (api, pod) = (Refusing::new().await, Arc::new(pod("a", "{}")));
    let choice = VolumeChoice {
        claim: Arc::new(object(json!({"metadata": {"name": "data"}}))),
        volume: None,
    };
    let reservation = Reservation {
        node: "n".into(),
        node_labels: Default::default(),
        volumes: vec![choice],
        devices: Vec::new(),
        volume_timeout: Duration::from_secs(60),
        device_timeout: Duration::ZERO,
    };
    let mut waits = Waits::default();
    let waiter = waits.add(&pod, &reservation, api.context.volume_waits.clone());
    assert!(!bind_reserved(&api.context, &pod, &reservation, waiter).await);
    assert!(waits.cancel(&pod.uid), "a preemptor would delete the unbound pod");
    let requests = api.requests.lock();
    let nominations = requests
        .iter()
        .filter_map(|(_, body)| body["status"].get("nominatedNodeName"));
    assert_eq!(Vec::from_iter(nominations), [&json!("n"), &Value::Null]);
}

#[tokio::test]
async fn binds_by_itself_when_an_ignorable_extender_fails() {
    for ignorable in [true, false] {
        let mut api = Refusing::new().await;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let closing = tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let config = object(
            json!({"urlPrefix": url, "bindVerb": "bind", "ignorable": ignorable,
            "nodeCacheCapable": true}),
        );
        let extenders = Extenders::new(&[config], api.context.client.clone()).await;
        api.context.extenders = Arc::new(extenders.unwrap());
        _ = write_binding(&api.context, &pod("a", "{}"), "n").await;
        let has_bound = api
            .requests
            .lock()
            .iter()
            .any(|(path, _)| path.ends_with("/a/binding"));
        assert_eq!(has_bound, ignorable);
        closing.abort();
    }
}
