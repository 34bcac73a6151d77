//! Planners that run against a server that refuses every deletion.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future;
use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::Pod;
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_client::{Informers, Key, Recorder};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::json;

use crate::{Action, Executor, Failure, Metrics, Now, Plan, Planner, Queue, Verb, run_planner};

/// Returns `plans` once, and ends the test when it is asked again.
struct Once {
    plans: Mutex<Vec<Plan>>,
    failures: Mutex<Vec<Failure>>,
    end: Shutdown,
}

impl Planner for Once {
    fn name(&self) -> &'static str {
        "once"
    }

    fn plans(&self, _: &Key, _: Now, failures: &[Failure]) -> Vec<Plan> {
        let plans = std::mem::take(&mut *self.plans.lock());
        if plans.is_empty() {
            *self.failures.lock() = failures.to_vec();
            self.end.set();
        }
        plans
    }
}

/// Returns the methods of the requests, and the failures that the planner was told of.
async fn run_once(plans: Vec<Plan>, queue: Queue<Key>) -> (Vec<Method>, Vec<Failure>) {
    let methods = Arc::new(Mutex::new(Vec::new()));
    let seen = methods.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        seen.lock().push(request.method().clone());
        let code = if request.method() == Method::DELETE {
            403
        } else {
            200
        };
        let body = json!({"kind": "Status", "code": code, "message": "answer"}).to_string();
        let response = Response::builder()
            .status(code)
            .body(Body::from(body.into_bytes()));
        future::ready(Ok::<_, Infallible>(response.unwrap()))
    });
    let client = kube::Client::new(service, "default");
    let planner = Arc::new(Once {
        plans: Mutex::new(plans),
        failures: Mutex::default(),
        end: Shutdown::default(),
    });
    let recorder = Recorder::new(client.clone(), "once", None);
    let executor = Executor::new(client.clone(), Informers::new(client), recorder);
    let metrics = Metrics::new(&Registry::default());
    run_planner(planner.clone(), queue, executor, 1, metrics, planner.end.clone()).await;
    (methods.lock().clone(), planner.failures.lock().clone())
}

#[tokio::test]
async fn refused_write_ends_only_its_own_plan() {
    let pod = Pod::default();
    let plans = vec![
        Plan::of(vec![Action::delete(&pod), Action::update(&pod)]),
        Plan::of(vec![Action::create(&pod)]),
        Plan::of(vec![Action::delete(&pod)]),
    ];
    let queue = Queue::default();
    queue.add(Key::new("ns", "web"));
    let (methods, failures) = run_once(plans, queue).await;
    assert_eq!(methods, [Method::DELETE, Method::POST, Method::DELETE]);
    let failures: Vec<_> = failures.iter().map(|f| (f.verb, f.code)).collect();
    assert_eq!(failures, [(Verb::Delete, 403); 2]);
}

#[tokio::test]
async fn slow_pass_does_the_work_of_a_missing_trigger() {
    let queue = Queue::default();
    queue.add_source(|| vec![Key::new("ns", "web")]);
    queue.set_slow_pass_period(Duration::ZERO);
    let (methods, _) = run_once(vec![Plan::of(vec![Action::create(&Pod::default())])], queue).await;
    assert_eq!(methods, [Method::POST]);
}
