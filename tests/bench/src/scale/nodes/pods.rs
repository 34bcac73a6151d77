//! A simulated kubelet's work for its pods: it watches their ConfigMaps, asks for their tokens, reports them as running
//! and completes their deletion.
//!
//! Left out: Events, the statuses before `Running`, and the renewal of tokens.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::link::{Failure, Link, collect};
use super::programs::{lean, whole};
use super::watch::Watch;
use crate::api::connection::{JSON, MERGE};
use crate::api::objects;
use crate::scale::samples;

/// The Node authorizer may learn of a pod after its node does. A deleted namespace refuses for good.
const TOKEN_ATTEMPTS: usize = 3;

#[derive(Deserialize)]
struct Event {
    r#type: String,
    object: Pod,
}

/// Bookmarks and errors have none of these fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Pod {
    metadata: Metadata,
    spec: Spec,
    status: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    namespace: String,
    name: String,
    uid: String,
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Spec {
    service_account_name: String,
    volumes: Vec<Value>,
}

impl Spec {
    /// The volumes, and the sources of the projected ones.
    fn sources(&self) -> Vec<&Value> {
        let projected = self
            .volumes
            .iter()
            .filter_map(|volume| volume["projected"]["sources"].as_array());
        self.volumes.iter().chain(projected.flatten()).collect()
    }
}

struct Known {
    /// The paths of its ConfigMaps' watches.
    config_maps: Vec<String>,
    is_running: bool,
}

pub struct Pods {
    link: Arc<Link>,
    /// The running pods of all nodes.
    running: Arc<AtomicUsize>,
    /// By UID.
    known: HashMap<String, Known>,
    /// By path. Dropping one ends its watch.
    config_maps: HashMap<String, JoinSet<()>>,
}

impl Pods {
    pub fn new(link: Arc<Link>, running: Arc<AtomicUsize>) -> Self {
        Self {
            link,
            running,
            known: HashMap::new(),
            config_maps: HashMap::new(),
        }
    }

    pub async fn run(mut self) {
        let own = lean("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}");
        let mut watch = Watch::new(self.link.clone(), own);
        loop {
            if watch.take_expiry() {
                self.list_again(&mut watch).await;
            }
            let Some(mut body) = watch.open().await else {
                continue;
            };
            let mut buffer = Vec::new();
            while let Some(data) = watch.read(&mut body).await {
                buffer.extend_from_slice(&data);
                while let Some(end) = memchr::memchr(b'\n', &buffer) {
                    let event = serde_json::from_slice::<Event>(&buffer[..end]);
                    buffer = buffer.split_off(end + 1);
                    match event {
                        Ok(event) => self.apply(event).await,
                        Err(error) => eprintln!("{}: cannot read a pod: {error}", self.link.node),
                    }
                }
            }
            if !buffer.is_empty() {
                // The watch may have taken its version from the event that was cut.
                watch.expire();
            }
        }
    }

    /// The pods that are still there keep their ConfigMaps' watches.
    async fn list_again(&mut self, watch: &mut Watch) {
        let pods: Vec<Pod> = loop {
            match watch.read_list().await {
                Ok(pods) => break pods,
                Err(_) => self.link.pause().await,
            }
        };
        let mut gone = HashSet::<String>::from_iter(self.known.keys().cloned());
        for object in pods {
            let r#type = "MODIFIED".to_owned();
            gone.remove(&object.metadata.uid);
            self.apply(Event { r#type, object }).await;
        }
        gone.iter().for_each(|uid| self.forget(uid));
    }

    async fn apply(&mut self, event: Event) {
        let (pod, kind) = (event.object, event.r#type);
        let path = format!("{}/{}", objects::pods(&pod.metadata.namespace), pod.metadata.name);
        if kind == "DELETED" {
            self.forget(&pod.metadata.uid);
        } else if kind != "ADDED" && kind != "MODIFIED" {
            // A bookmark or an error, which the watch has seen.
        } else if pod.metadata.deletion_timestamp.is_some() {
            let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod.metadata.uid}});
            self.insist(Method::DELETE, &path, JSON, &options).await;
        } else if pod.status["phase"] == "Running" {
            self.admit(&pod);
            let known = self.known.get_mut(&pod.metadata.uid);
            if known.is_some_and(|known| !std::mem::replace(&mut known.is_running, true)) {
                self.running.fetch_add(1, Ordering::Relaxed);
            }
        } else if self.admit(&pod) {
            self.request_token(&pod).await;
            let status = samples::running(&path, &self.link.node);
            self.insist(Method::PATCH, &format!("{path}/status"), MERGE, &status)
                .await;
        }
    }

    /// Returns whether the pod is new.
    fn admit(&mut self, pod: &Pod) -> bool {
        if self.known.contains_key(&pod.metadata.uid) {
            return false;
        }
        let mut config_maps = Vec::new();
        for source in pod.spec.sources() {
            let Some(name) = source["configMap"]["name"].as_str() else {
                continue;
            };
            let collection = objects::config_maps(&pod.metadata.namespace);
            let path = format!("{collection}?fieldSelector=metadata.name%3D{name}");
            if !self.config_maps.contains_key(&path) {
                let mut task = JoinSet::new();
                task.spawn(
                    Watch::new(self.link.clone(), whole(""))
                        .with_path(path.clone())
                        .follow(),
                );
                self.config_maps.insert(path.clone(), task);
            }
            config_maps.push(path);
        }
        let known = Known {
            config_maps,
            is_running: false,
        };
        self.known.insert(pod.metadata.uid.clone(), known);
        true
    }

    fn forget(&mut self, uid: &str) {
        if self.known.remove(uid).is_some_and(|known| known.is_running) {
            self.running.fetch_sub(1, Ordering::Relaxed);
        }
        let known = &self.known;
        self.config_maps
            .retain(|path, _| known.values().any(|pod| pod.config_maps.contains(path)));
    }

    async fn request_token(&self, pod: &Pod) {
        let (metadata, account) = (&pod.metadata, &pod.spec.service_account_name);
        let sources = pod.spec.sources();
        if !sources
            .iter()
            .any(|source| source["serviceAccountToken"].is_object())
        {
            return;
        }
        let path = format!(
            "/api/v1/namespaces/{}/serviceaccounts/{account}/token",
            metadata.namespace
        );
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": metadata.name, "uid": metadata.uid});
        let request = objects::bytes(&json!({"spec": {"expirationSeconds": 3_607, "boundObjectRef": bound}}));
        let headers = [("content-type", JSON)];
        for _ in 0..TOKEN_ATTEMPTS {
            if let Ok(answer) = self
                .link
                .send(Method::POST, &path, &headers, request.clone())
                .await
            {
                _ = collect(answer).await;
                return;
            }
        }
    }

    /// Writes until that succeeds, or the pod is gone or replaced.
    async fn insist(&self, method: Method, path: &str, content_type: &str, body: &Value) {
        while !matches!(
            self.link.write(method.clone(), path, content_type, body).await,
            Ok(_) | Err(Failure::Status(StatusCode::NOT_FOUND | StatusCode::CONFLICT))
        ) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_events_that_carry_no_pod() {
        for line in [
            r#"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"7"},"spec":{"containers":null}}}"#,
            r#"{"type":"ERROR","object":{"kind":"Status","metadata":{},"status":"Failure","code":410}}"#,
        ] {
            assert!(serde_json::from_str::<Event>(line).is_ok(), "{line}");
        }
    }
}
