//! An API server in memory, with versions, merge patches and watches. It validates nothing and authorizes everyone.

use std::collections::BTreeMap;

use http::{Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// By the path of their collection, and their name.
pub(crate) type Objects = BTreeMap<(String, String), Value>;
type Query = BTreeMap<String, String>;

#[derive(Clone, Default)]
pub(crate) struct ApiServer(watch::Sender<State>);

#[derive(Default)]
struct State {
    objects: Objects,
    /// The collection and the watch event of each change. Their number is the store's version.
    history: Vec<(String, Value)>,
    /// A watch from an earlier version is refused.
    compacted: usize,
    /// All but the watches.
    requests: Vec<String>,
}

impl ApiServer {
    /// Serves until the test's runtime ends.
    pub(crate) async fn serve(self, listener: TcpListener, acceptor: TlsAcceptor) {
        while let Ok((stream, _)) = listener.accept().await {
            let (server, handshake) = (self.clone(), acceptor.accept(stream));
            let service =
                hyper::service::service_fn(move |request: Request<Incoming>| server.clone().respond(request));
            tokio::spawn(async move {
                let stream = TokioIo::new(handshake.await?);
                anyhow::Ok(http1::Builder::new().serve_connection(stream, service).await?)
            });
        }
    }

    /// A client that needs no network.
    pub(crate) fn client(&self) -> kube::Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let response = server.clone().respond(request);
            async move { anyhow::Ok(response.await?.map(|text| Body::from(text.into_bytes()))) }
        });
        kube::Client::new(service, "default")
    }

    pub(crate) fn objects(&self) -> Objects {
        self.0.borrow().objects.clone()
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.0.borrow().requests.clone()
    }

    /// Returns to a snapshot, under a later version.
    pub(crate) fn restore(&self, snapshot: Objects) {
        self.0.send_modify(|state| {
            state.history.push(Default::default());
            (state.objects, state.compacted) = (snapshot, state.history.len());
        });
    }

    async fn respond<B>(self, request: Request<B>) -> anyhow::Result<Response<String>>
    where
        B: hyper::body::Body,
        B::Error: std::error::Error + Send + Sync + 'static,
    {
        let (head, body) = request.into_parts();
        let body = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
        let query = url::form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
        let (path, query) = (head.uri.path(), Query::from_iter(query.into_owned()));
        let mut answer = Err(0);
        if query.contains_key("watch") {
            answer = self.watch(path, &query).await;
        } else {
            self.0.send_modify(|state| {
                state.requests.push(format!("{} {}", head.method, head.uri));
                answer = state
                    .answer(&head.method, path, &query, body)
                    .map(|found| found.to_string());
            });
        }
        let (code, text) = match answer {
            Ok(text) => (200, text),
            Err(404) => (404, json!({"code": 404, "reason": "NotFound"}).to_string()),
            Err(code) => (code, json!({"code": code}).to_string()),
        };
        Ok(Response::builder().status(code).body(text)?)
    }

    /// Ends with the first events, after which the client asks again.
    async fn watch(&self, path: &str, query: &Query) -> Result<String, u16> {
        let since: usize = query["resourceVersion"].parse().unwrap();
        let events = |state: &State| -> String {
            let later = state.history[since..].iter();
            later
                .filter(|(collection, event)| collection == path && is_selected(&event["object"], query))
                .map(|(_, event)| format!("{event}\n"))
                .collect()
        };
        let mut states = self.0.subscribe();
        let state = states.wait_for(|state| since < state.compacted || !events(state).is_empty());
        let state = state.await.unwrap();
        if since < state.compacted {
            Err(410)
        } else {
            Ok(events(&state))
        }
    }
}

impl State {
    fn answer(&mut self, method: &Method, path: &str, query: &Query, mut body: Value) -> Result<Value, u16> {
        let path = path.trim_end_matches("/approval").trim_end_matches("/status");
        // A path begins with /api/VERSION or /apis/GROUP/VERSION, and goes on with pairs of a resource and a name.
        let is_collection = path.split('/').count().is_multiple_of(2) == path.starts_with("/api/");
        if is_collection && method == Method::POST {
            let (version, metadata) = (self.history.len(), &mut body["metadata"]);
            if let Some(prefix) = metadata["generateName"].as_str() {
                metadata["name"] = format!("{prefix}{version}").into();
            }
            metadata["uid"] = version.to_string().into();
            let key = (path.to_owned(), metadata["name"].as_str().unwrap().to_owned());
            return if self.objects.contains_key(&key) {
                Err(409)
            } else {
                Ok(self.commit("ADDED", key, body))
            };
        }
        if is_collection {
            assert_eq!(method, Method::GET, "{path}");
            let all = self
                .objects
                .iter()
                .filter(|((collection, _), _)| collection == path);
            let items = Vec::from_iter(
                all.map(|(_, object)| object)
                    .filter(|object| is_selected(object, query)),
            );
            return Ok(
                json!({"metadata": {"resourceVersion": self.history.len().to_string()}, "items": items}),
            );
        }
        let (collection, name) = path.rsplit_once('/').unwrap();
        let key = (collection.to_owned(), name.replace("%3A", ":"));
        let old = self.objects.get(&key).ok_or(404_u16)?.clone();
        let version = &body["metadata"]["resourceVersion"];
        if !version.is_null() && *version != old["metadata"]["resourceVersion"] {
            return Err(409);
        }
        let new = match *method {
            Method::GET => return Ok(old),
            Method::DELETE => return Ok(self.commit("DELETED", key, old)),
            Method::PATCH => merged(&old, &body),
            _ => body,
        };
        Ok(if new == old {
            old
        } else {
            self.commit("MODIFIED", key, new)
        })
    }

    fn commit(&mut self, change: &str, key: (String, String), mut object: Value) -> Value {
        object["metadata"]["resourceVersion"] = (self.history.len() + 1).to_string().into();
        self.history
            .push((key.0.clone(), json!({"type": change, "object": object})));
        match change {
            "DELETED" => self.objects.remove(&key),
            _ => self.objects.insert(key, object.clone()),
        };
        object
    }
}

/// Each selector may have one term: `KEY` or `KEY=VALUE`.
fn is_selected(object: &Value, query: &Query) -> bool {
    let field = query.get("fieldSelector").and_then(|term| term.split_once('='));
    let labels = &object["metadata"]["labels"];
    field.is_none_or(|(path, value)| path.split('.').fold(object, |inner, key| &inner[key]) == value)
        && query
            .get("labelSelector")
            .is_none_or(|term| match term.split_once('=') {
                Some((key, value)) => labels[key] == value,
                None => labels[term].is_string(),
            })
}

fn merged(old: &Value, patch: &Value) -> Value {
    let Some(fields) = patch.as_object() else {
        return patch.clone();
    };
    let mut new = old.as_object().cloned().unwrap_or_default();
    new.extend(
        fields
            .iter()
            .map(|(key, value)| (key.clone(), merged(&old[key], value))),
    );
    new.retain(|_, value| !value.is_null());
    new.into()
}
