//! A minimal API server: list and watch over HTTP/1.1, with the name as the only selector. It records what is posted,
//! and patches the annotations of Nodes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use serde_json::{Value, json};

#[derive(Default)]
pub struct Api {
    /// Resource and watch event. The resource version is the position plus one.
    events: Mutex<Vec<(&'static str, Value)>>,
    appended: Condvar,
    /// A resource and the status code with which requests for it fail.
    pub failing: Mutex<Option<(&'static str, u16)>>,
    /// The resources that a client has listed and then watched.
    pub watched: Mutex<Vec<String>>,
    posted: Mutex<Vec<Value>>,
}

impl Api {
    pub fn apply(&self, resource: &'static str, object: Value) {
        self.append(resource, "MODIFIED", object);
    }

    pub fn delete(&self, resource: &'static str, object: Value) {
        self.append(resource, "DELETED", object);
    }

    /// The last state of a Node.
    pub fn node(&self, name: &str) -> Value {
        let events = self.events.lock();
        let found = events
            .iter()
            .rfind(|(of, event)| *of == "nodes" && event["object"]["metadata"]["name"] == name);
        found.unwrap().1["object"].clone()
    }

    fn annotate(&self, name: &str, patch: &Value) -> Value {
        let (mut node, mut annotations) = (self.node(name), patch["metadata"]["annotations"].clone());
        annotations
            .as_object_mut()
            .unwrap()
            .retain(|_, value| !value.is_null());
        node["metadata"]["annotations"] = annotations;
        self.apply("nodes", node.clone());
        node
    }

    /// Whether an Event with this reason was posted about the object with this name.
    pub fn has_event(&self, name: &str, reason: &str) -> bool {
        let posted = self.posted.lock();
        posted
            .iter()
            .any(|event| event["involvedObject"]["name"] == name && event["reason"] == reason)
    }

    fn append(&self, resource: &'static str, kind: &str, mut object: Value) {
        let mut events = self.events.lock();
        object["metadata"]["resourceVersion"] = (events.len() + 1).to_string().into();
        events.push((resource, json!({"type": kind, "object": object})));
        self.appended.notify_all();
    }

    pub fn serve(self: Arc<Self>, listener: TcpListener) {
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let api = self.clone();
                std::thread::spawn(move || api.respond(&stream));
            }
        });
    }

    fn respond(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let patched = head.first()?.strip_prefix("PATCH /api/v1/nodes/");
        if patched.is_some() || head.first()?.starts_with("POST") {
            let mut object: Value = serde_json::Deserializer::from_reader(reader)
                .into_iter()
                .next()?
                .ok()?;
            match patched {
                Some(rest) => object = self.annotate(rest.split(['?', ' ']).next()?, &object),
                None => self.posted.lock().push(object.clone()),
            }
            let response = format!("HTTP/1.1 201 \r\nconnection: close\r\n\r\n{object}");
            return stream.write_all(response.as_bytes()).ok();
        }
        let (path, query) = head.first()?.split(' ').nth(1)?.split_once('?')?;
        let resource = path.rsplit('/').next()?;
        let parameter = |prefix| query.split('&').find_map(|pair| pair.strip_prefix(prefix));
        let name = parameter("fieldSelector=metadata.name%3D");
        let wanted = |(of, event): &&(&str, Value)| {
            *of == resource && name.is_none_or(|name| event["object"]["metadata"]["name"] == name)
        };
        let code = self
            .failing
            .lock()
            .filter(|(of, _)| *of == resource)
            .map_or(200, |(_, code)| code);
        write!(stream, "HTTP/1.1 {code} \r\nconnection: close\r\n\r\n").ok()?;
        let mut send = |body: &Value| stream.write_all(format!("{body}\n").as_bytes()).ok();
        if code != 200 {
            return send(&json!({"status": "Failure", "code": code}));
        }
        let mut events = self.events.lock();
        if parameter("watch=").is_none() {
            let key = |meta: &Value| format!("{}/{}", meta["namespace"], meta["name"]);
            let latest: BTreeMap<_, _> = events
                .iter()
                .filter(wanted)
                .map(|(_, event)| (key(&event["object"]["metadata"]), event))
                .collect();
            let items: Vec<_> = latest
                .values()
                .filter(|event| event["type"] != "DELETED")
                .map(|event| &event["object"])
                .collect();
            return send(&json!({"metadata": {"resourceVersion": events.len().to_string()}, "items": items}));
        }
        self.watched.lock().push(resource.into());
        let mut sent: usize = parameter("resourceVersion=")?.parse().ok()?;
        loop {
            events[sent..]
                .iter()
                .filter(wanted)
                .try_for_each(|(_, event)| send(event))?;
            sent = events.len();
            self.appended.wait(&mut events);
        }
    }
}
