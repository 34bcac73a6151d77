//! A create whose response is lost must not be repeated.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::channel::mpsc;
use futures::{StreamExt, future};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_client::{Informer, Informers, Key, Recorder};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{Action, Controller, Executor, Failure, Metrics, Plan, Queue, run};

type Answer = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// The server. Its watch is behind: it tells of pods only once somebody asked what there is, or made a second one.
struct Server {
    pods: Mutex<Vec<Value>>,
    tell: mpsc::UnboundedSender<Value>,
    watch: Mutex<Option<mpsc::UnboundedReceiver<Value>>>,
}

impl Server {
    fn new() -> Arc<Self> {
        let (tell, watch) = mpsc::unbounded();
        Arc::new(Self {
            pods: Mutex::default(),
            tell,
            watch: Mutex::new(Some(watch)),
        })
    }

    fn client(self: &Arc<Self>) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request| future::ready(server.answer(&request)));
        kube::Client::new(service, "default")
    }

    fn answer(&self, request: &Request<Body>) -> io::Result<Answer> {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        if request.method() == Method::POST {
            assert_eq!(path, "/api/v1/namespaces/ns/pods");
            if self.create() > 1 {
                self.tell_all();
            }
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if query.contains("watch=true") {
            let events = self.watch.lock().take().expect("one watch");
            let events = events.map(|event| Ok(Frame::data(format!("{event}\n").into())));
            return Ok(Response::new(StreamBody::new(events).boxed_unsync()));
        }
        let pods = self.pods.lock().clone();
        if query.contains("labelSelector=app%3Dweb") {
            self.tell_all();
        }
        let list = json!({"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "10"}, "items": pods});
        let body = Full::new(Bytes::from(list.to_string())).map_err(|never| match never {});
        Ok(Response::new(body.boxed_unsync()))
    }

    /// How many there are now.
    fn create(&self) -> usize {
        let mut pods = self.pods.lock();
        let number = pods.len() + 1;
        let metadata = json!({"namespace": "ns", "name": format!("web-{number}"), "uid": format!("uid-{number}"),
                              "resourceVersion": (10 + number).to_string(), "labels": {"app": "web"}});
        pods.push(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata}));
        number
    }

    fn tell_all(&self) {
        for pod in self.pods.lock().iter() {
            let event = json!({"type": "ADDED", "object": pod});
            self.tell.unbounded_send(event).expect("the watch is open");
        }
    }
}

/// Wants one pod; ends the test with its second plan.
struct One {
    pods: Informer<Pod>,
    /// How many pods each plan saw.
    seen: Mutex<Vec<usize>>,
    end: Shutdown,
}

impl Controller for One {
    fn name(&self) -> &'static str {
        "one"
    }

    fn plan(&self, _: &Key, _: Timestamp, _: Option<&Failure>) -> Plan {
        let mut seen = self.seen.lock();
        seen.push(self.pods.len());
        if seen.len() > 1 {
            self.end.set();
        }
        if !self.pods.is_empty() {
            return Plan::nothing();
        }
        let mut pod = Pod::default();
        pod.metadata.namespace = Some("ns".to_owned());
        pod.metadata.generate_name = Some("web-".to_owned());
        pod.metadata.labels = Some([("app".to_owned(), "web".to_owned())].into());
        Plan::of(vec![Action::create(&pod)])
    }
}

#[tokio::test]
async fn a_creation_whose_answer_is_lost_is_not_repeated_before_the_cache_could_show_it() {
    let server = Server::new();
    let (client, end) = (server.client(), Shutdown::default());
    let informers = Informers::new(client.clone());
    let pods = informers.get::<Pod>();
    pods.synced().await;
    let one = Arc::new(One {
        pods,
        seen: Mutex::default(),
        end: end.clone(),
    });
    let executor = Executor::new(client.clone(), informers, Recorder::new(client, "one", None));
    let queue = Queue::default();
    queue.add(Key::new("ns", "web"));
    let metrics = Metrics::new(&Registry::default());
    run(one.clone(), queue, executor, 1, metrics, end).await;
    assert_eq!(*one.seen.lock(), [0, 1], "pods seen by each plan");
    assert_eq!(server.pods.lock().len(), 1, "pods made");
}
