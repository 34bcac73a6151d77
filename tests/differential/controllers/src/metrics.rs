//! Serves scripted responses as the resource, custom and external metrics APIs.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::server::{Identity, Server, failure, json_response};

pub const GROUP_VERSIONS: &[&str] = &[
    "metrics.k8s.io/v1beta1",
    "custom.metrics.k8s.io/v1beta2",
    "external.metrics.k8s.io/v1beta1",
];

pub struct MetricsServer {
    pub server: Server,
    responses: Arc<Mutex<HashMap<String, Bytes>>>,
}

impl MetricsServer {
    pub fn start(identity: &Identity) -> Result<Self> {
        let responses = Arc::new(Mutex::new(HashMap::<String, Bytes>::new()));
        let shared = responses.clone();
        let server = Server::start(identity, move |request| {
            let path = request.uri().path().replace("%2A", "*");
            std::future::ready(match shared.lock().get(&path) {
                Some(body) => json_response(200, body.clone()),
                None => failure(404, "NotFound", "no such metric"),
            })
        })?;
        let this = Self { server, responses };
        for group_version in GROUP_VERSIONS {
            let discovery = json!({
                "kind": "APIResourceList",
                "apiVersion": "v1",
                "groupVersion": group_version,
                "resources": [{"name": "pods", "kind": "PodMetrics", "namespaced": true, "verbs": ["get", "list"]}],
            });
            this.set(&format!("/apis/{group_version}"), &discovery);
        }
        Ok(this)
    }

    pub fn set(&self, path: &str, response: &Value) {
        let mut responses = self.responses.lock();
        if response.is_null() {
            responses.remove(path);
        } else {
            responses.insert(path.to_owned(), response.to_string().into());
        }
    }
}
