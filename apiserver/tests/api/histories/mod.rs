//! Objects with a past: several managers, earlier schemas, older stored forms, and dependencies that have just appeared.
//!
//! With `KEELSON_TEST_UPSTREAM=1` these run against upstream's API server. Those marked "Since 1.36" fail on 1.34.

mod apply;
mod deletions;
mod dependencies;
mod registry;
mod scale;
mod schemas;
mod stored;

use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::cluster::Store;
use crate::security::server::{Files, Reply, Secured, eventually};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const THINGS: &str = "/apis/example.com/v1/namespaces/default/things";

struct World {
    server: Secured,
    store: Store,
    files: Files,
}

fn version(name: &str, spec: Value) -> Value {
    let status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties": spec},
        "status": status}});
    json!({"name": name, "served": true, "storage": name == "v1", "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": schema}})
}

fn thing(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}, "spec": spec})
}

impl World {
    async fn start() -> Self {
        Self::start_with("").await
    }

    async fn start_with(flags: &str) -> Self {
        let (store, files) = (Store::start().await, Files::new());
        let server = Secured::start(&store, &files, flags).await;
        Self { server, store, files }
    }

    async fn send(&self, method: Method, path: &str, content_type: &str, body: &Value) -> Reply {
        let headers = [("authorization", "Bearer root"), ("content-type", content_type)];
        let (head, body) = self
            .server
            .client
            .send(method, path, &headers, body.to_string())
            .await
            .into_parts();
        let text = String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()).into_owned();
        Reply {
            code: head.status.as_u16(),
            headers: head.headers,
            json: serde_json::from_str(&text).unwrap_or_default(),
            text,
        }
    }

    async fn apply(&self, path: &str, manager: &str, object: &Value) -> Reply {
        let path = format!("{path}?fieldManager={manager}");
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", object)
            .await
    }

    /// A merge patch, which must succeed.
    async fn patch(&self, path: &str, patch: Value) -> Value {
        let reply = self.server.send("root", Method::PATCH, path, &[], &patch).await;
        assert_eq!(reply.code, 200, "{path}: {}", reply.text);
        reply.json
    }

    async fn get(&self, path: &str) -> Value {
        let reply = self.server.get("root", path).await;
        assert_eq!(reply.code, 200, "{path}: {}", reply.text);
        reply.json
    }

    /// Creates or replaces the definition of Thing, and waits until it is in force. `more` is merged into its spec.
    async fn define(&self, mut versions: Vec<Value>, more: Value) {
        // A new deprecation warning shows when the server has taken the change.
        let mark = uuid::Uuid::new_v4().to_string();
        let last = versions.last_mut().unwrap();
        (last["deprecated"], last["deprecationWarning"]) = (true.into(), mark.clone().into());
        let probe = format!(
            "/apis/example.com/{}/namespaces/none/things",
            last["name"].as_str().unwrap()
        );
        let spec = json!({"group": "example.com", "scope": "Namespaced", "versions": versions,
            "names": {"plural": "things", "kind": "Thing"}});
        let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "things.example.com"},
            "spec": keelson_schema::patch::merge_patch(&spec, &more).unwrap()});
        let reply = self
            .apply(&format!("{DEFINITIONS}/things.example.com"), "test", &definition)
            .await;
        assert!(reply.code < 300, "{}", reply.text);
        eventually("the definition is in force", async || {
            let reply = self.server.get("root", &probe).await;
            reply.code == 200 && format!("{:?}", reply.headers).contains(&mark)
        })
        .await;
    }

    /// One version, `v1`, whose spec has these properties.
    async fn define_spec(&self, properties: Value) {
        self.define(vec![version("v1", properties)], json!({})).await;
    }
}
