//! Serves objects and records requests. Writes are acknowledged but change nothing, as if their events were late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use keelson_client::{Informers, Recorder};
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};

use crate::context::Context;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// A request other than a watch.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method and the path, without the query.
    pub line: String,
    pub body: Value,
}

/// An HTTP code and a body.
pub type Response = (u16, Value);

pub fn failure(code: u16) -> Response {
    (
        code,
        json!({"kind": "Status", "status": "Failure", "code": code, "message": "refused"}),
    )
}

/// Refuses the requests that have `part` in their line or body.
pub fn refusing(part: &'static str) -> impl FnMut(&Request) -> Option<Response> {
    move |request| (format!("{} {}", request.line, request.body).contains(part)).then(|| failure(403))
}

/// Watch events. The resource version of each is its position, counted from one.
type History = Vec<Value>;

pub struct Mock {
    history: watch::Sender<History>,
    requests: mpsc::UnboundedReceiver<Request>,
    context: Context,
}

impl Mock {
    /// `intercept` may answer a request in place of the server.
    pub fn new(
        objects: &[Value],
        flags: &[&str],
        intercept: impl FnMut(&Request) -> Option<Response> + Send + 'static,
    ) -> Self {
        let (history, (record, requests)) = (watch::Sender::new(History::new()), mpsc::unbounded_channel());
        let (served, intercept) = (history.subscribe(), Arc::new(Mutex::new(intercept)));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (served, intercept, record) = (served.clone(), intercept.clone(), record.clone());
            async move {
                let (head, body) = request.into_parts();
                let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
                let (code, text) = if query.contains("watch=true") {
                    (200, changes(served, path, query).await)
                } else {
                    let body = body.collect_bytes().await.unwrap();
                    let request = Request {
                        line: format!("{} {path}", head.method),
                        body: serde_json::from_slice(&body).unwrap_or_default(),
                    };
                    let intercepted = intercept.lock()(&request);
                    let (code, body) = intercepted.unwrap_or_else(|| respond(&served.borrow(), &request));
                    _ = record.send(request);
                    (code, body.to_string())
                };
                http::Response::builder()
                    .status(code)
                    .body(Body::from(text.into_bytes()))
            }
        });
        let client = kube::Client::new(service, "default");
        let flags = crate::Flags::parse_from(["kube-controller-manager"].iter().chain(flags));
        let context = Context::new(
            Arc::new(flags.try_into().unwrap()),
            client.clone(),
            Informers::new(client.clone()),
            Recorder::new(client, "test", None),
            keelson_controller::Metrics::new(&Default::default()),
            Default::default(),
        );
        let mock = Self {
            history,
            requests,
            context,
        };
        objects.iter().for_each(|object| mock.set(object));
        mock
    }

    pub fn running(self, start: fn(&Context)) -> Self {
        start(&self.context);
        self
    }

    pub fn set(&self, object: &Value) {
        self.record("MODIFIED", object.clone());
    }

    pub fn remove(&self, object: &Value) {
        self.record("DELETED", object.clone());
    }

    fn record(&self, type_: &str, mut object: Value) {
        self.history.send_modify(|history| {
            object["metadata"]["resourceVersion"] = (history.len() + 1).to_string().into();
            history.push(json!({"type": type_, "object": object}));
        });
    }

    /// The requests up to and including the next one that `is_last` accepts.
    pub async fn until(&mut self, is_last: impl Fn(&Request) -> bool) -> Vec<Request> {
        let mut seen = Vec::new();
        let receive = async {
            while !seen.last().is_some_and(&is_last) {
                seen.extend(self.requests.recv().await);
            }
        };
        let outcome = tokio::time::timeout(WAIT_MAX, receive).await;
        assert!(
            outcome.is_ok(),
            "the request did not come; the last was {:?}",
            seen.last()
        );
        seen
    }

    /// The body of the next request whose line starts with `prefix`.
    pub async fn next(&mut self, prefix: &str) -> Value {
        let mut seen = self.until(|request| request.line.starts_with(prefix)).await;
        seen.pop().unwrap().body
    }
}

/// How many of the requests have a line that starts with `prefix`.
pub fn count(requests: &[Request], prefix: &str) -> usize {
    requests
        .iter()
        .filter(|request| request.line.starts_with(prefix))
        .count()
}

fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn plural(object: &Value) -> String {
    format!("{}s", text(object, "/kind").to_lowercase().trim_end_matches('s'))
}

/// The paths of the object's collection: in all namespaces, and in its own.
fn collections(object: &Value) -> [String; 2] {
    let (version, plural) = (text(object, "/apiVersion"), plural(object));
    let root = if version == "v1" { "api" } else { "apis" };
    let all = format!("/{root}/{version}/{plural}");
    match text(object, "/metadata/namespace") {
        "" => [all.clone(), all],
        namespace => [all, format!("/{root}/{version}/namespaces/{namespace}/{plural}")],
    }
}

/// Waits for events after the version in `query`.
async fn changes(mut served: watch::Receiver<History>, path: &str, query: &str) -> String {
    let version = query
        .split('&')
        .find_map(|pair| pair.strip_prefix("resourceVersion="));
    let version = version.and_then(|version| version.parse().ok()).unwrap_or(0);
    let lines = |history: &History| -> String {
        let later = history.iter().skip(version);
        let matching = later.filter(|event| collections(&event["object"]).iter().any(|own| own == path));
        matching.map(|event| format!("{event}\n")).collect()
    };
    let found = served.wait_for(|history| !lines(history).is_empty()).await;
    found.map(|history| lines(&history)).unwrap_or_default()
}

fn respond(history: &History, request: &Request) -> Response {
    let path = match request.line.split_once(' ').unwrap() {
        ("GET", path) => path,
        ("PUT", _) => return (200, request.body.clone()),
        _ => return (200, json!({})),
    };
    let mut objects = BTreeMap::new();
    for event in history {
        let object = &event["object"];
        let path = format!("{}/{}", collections(object)[1], text(object, "/metadata/name"));
        objects.insert(path, (event["type"] != "DELETED").then_some(object));
    }
    let (parent, name) = path.rsplit_once('/').unwrap();
    let all = || history.iter().map(|event| &event["object"]);
    if parent.is_empty() {
        (
            200,
            discovery(all().filter(|object| (object["apiVersion"] == "v1") == (name == "api"))),
        )
    } else if let Some(Some(object)) = objects.get(path) {
        (200, (*object).clone())
    } else if all().any(|object| collections(object)[1] == parent) {
        (
            404,
            json!({"kind": "Status", "code": 404, "reason": "NotFound", "details": {"name": name}}),
        )
    } else {
        let mut items = Vec::from_iter(objects.into_values().flatten());
        items.retain(|object| collections(object).iter().any(|own| own == path));
        (
            200,
            json!({"metadata": {"resourceVersion": history.len().to_string()}, "items": items}),
        )
    }
}

/// The aggregated discovery of these objects' kinds.
fn discovery<'a>(objects: impl Iterator<Item = &'a Value>) -> Value {
    let mut groups: BTreeMap<_, Vec<Value>> = BTreeMap::new();
    for object in objects {
        let version = text(object, "/apiVersion");
        let is_namespaced = object["metadata"]["namespace"].is_string();
        groups
            .entry(version.split_once('/').unwrap_or(("", version)))
            .or_default()
            .push(json!({
                "resource": plural(object), "responseKind": {"kind": object["kind"]},
                "scope": if is_namespaced { "Namespaced" } else { "Cluster" },
                "verbs": ["list", "watch", "patch", "delete", "deletecollection"],
            }));
    }
    let group = |((name, version), resources)| {
        let version = json!({"version": version, "resources": resources});
        json!({"metadata": {"name": name}, "versions": [version]})
    };
    json!({"kind": "APIGroupDiscoveryList", "items": Vec::from_iter(groups.into_iter().map(group))})
}

/// Discovery in which the server of `example.com/v1` does not answer.
pub fn stale_discovery(request: &Request) -> Option<Response> {
    let group = json!({"metadata": {"name": "example.com"},
        "versions": [{"version": "v1", "freshness": "Stale"}]});
    (request.line == "GET /apis").then(|| (200, json!({"items": [group]})))
}
