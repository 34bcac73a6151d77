//! Requests to the API server and the kubelet of the test host.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use serde_json::{Value, json};

use crate::life::text;

pub const SERVER: &str = "https://127.0.0.1:6443";
pub const KUBELET: &str = "https://127.0.0.1:10250";
/// Valid only inside the test host's network namespace.
pub const TOKEN: &str = "differential";
pub const MERGE: &str = "application/merge-patch+json";
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON: &str = "application/json";

#[derive(Clone)]
pub struct Api(Client<HttpsConnector<HttpConnector>, Full<Bytes>>);

impl Api {
    pub fn new() -> Result<Self> {
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(keelson_base::any_server_config(None)?)
            .https_only()
            .enable_http1()
            .build();
        Ok(Self(
            Client::builder(hyper_util::rt::TokioExecutor::new()).build(connector),
        ))
    }

    async fn open(
        &self,
        method: &str,
        url: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<http::Response<hyper::body::Incoming>> {
        let mut request = http::Request::builder().method(method).uri(url);
        if url.starts_with(SERVER) {
            request = request.header("authorization", format!("Bearer {TOKEN}"));
        }
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = request.header("content-type", content_type).body(body.into())?;
        Ok(self.0.request(request).await?)
    }

    /// The status code and the body.
    pub async fn get(&self, url: &str) -> Result<(u16, String)> {
        read(self.open("GET", url, JSON, &Value::Null).await?).await
    }

    pub async fn send(&self, method: &str, path: &str, content_type: &str, body: &Value) -> Result<String> {
        let url = format!("{SERVER}{path}");
        let (code, answer) = read(self.open(method, &url, content_type, body).await?).await?;
        ensure!(code < 300, "{method} {path}: {code} {answer}");
        Ok(answer)
    }

    pub async fn delete(&self, path: &str, options: &Value) -> Result<String> {
        self.send("DELETE", path, JSON, options).await
    }

    /// Creates an object with its status, and returns it.
    pub async fn create(&self, namespace: &str, object: &Value) -> Result<Value> {
        let collection = match text(&object["kind"]) {
            "PersistentVolume" => "/api/v1/persistentvolumes".to_owned(),
            "CSIDriver" => "/apis/storage.k8s.io/v1/csidrivers".to_owned(),
            "ResourceClaim" => format!("/apis/resource.k8s.io/v1/namespaces/{namespace}/resourceclaims"),
            "PriorityClass" => "/apis/scheduling.k8s.io/v1/priorityclasses".to_owned(),
            "RuntimeClass" => "/apis/node.k8s.io/v1/runtimeclasses".to_owned(),
            kind => format!("/api/v1/namespaces/{namespace}/{}s", kind.to_lowercase()),
        };
        let created = self.send("POST", &collection, JSON, object).await?;
        if let Some(status) = object.get("status") {
            let path = format!("{collection}/{}/status", text(&object["metadata"]["name"]));
            self.send("PATCH", &path, MERGE, &json!({"status": status}))
                .await?;
        }
        Ok(serde_json::from_str(&created)?)
    }

    /// Passes the type and object of each change to `receive`. Returns only with an error.
    pub async fn watch(&self, resource: &str, mut receive: impl FnMut(&str, Value)) -> Result<()> {
        let mut version = String::new();
        // The API server ends a watch whose reader falls behind.
        loop {
            let url =
                format!("{SERVER}/api/v1/{resource}?watch=1&timeoutSeconds=86400&resourceVersion={version}");
            self.read_changes(&url, |change, object| {
                version = text(&object["metadata"]["resourceVersion"]).to_owned();
                receive(change, object);
            })
            .await?;
        }
    }

    async fn read_changes(&self, url: &str, mut receive: impl FnMut(&str, Value)) -> Result<()> {
        let response = self.open("GET", url, JSON, &Value::Null).await?;
        if !response.status().is_success() {
            bail!("{url}: {}", response.status());
        }
        let (mut body, mut buffer) = (response.into_body(), Vec::new());
        while let Some(frame) = body.frame().await {
            buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
            let complete = buffer
                .iter()
                .rposition(|byte| *byte == b'\n')
                .map_or(0, |at| at + 1);
            for change in serde_json::Deserializer::from_slice(&buffer[..complete]).into_iter::<Value>() {
                let mut change = change?;
                let object = change["object"].take();
                if change["type"] == "ERROR" {
                    bail!("{url}: {object}");
                }
                receive(text(&change["type"]), object);
            }
            buffer.drain(..complete);
        }
        Ok(())
    }
}

async fn read(response: http::Response<hyper::body::Incoming>) -> Result<(u16, String)> {
    let code = response.status().as_u16();
    let body = response.into_body().collect().await?.to_bytes();
    Ok((code, String::from_utf8_lossy(&body).into_owned()))
}
