//! Requests as the administrator, or as one of a worker's identities.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use http::Request;
use kube::Client;
use serde_json::Value;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// `kubelet`, or the name of an add-on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Role(pub String);

impl Role {
    pub fn kubelet() -> Self {
        Self("kubelet".to_owned())
    }

    pub fn user_and_group(&self, node: &str) -> (String, String) {
        match self.0.as_str() {
            "kubelet" => (format!("system:node:{node}"), "system:nodes".to_owned()),
            addon => (format!("keelson:{addon}:{node}"), format!("keelson:{addon}")),
        }
    }
}

#[derive(Clone)]
pub struct Api {
    client: Client,
    identity: Option<(String, String)>,
}

/// A response with a status of 400 to 499.
#[derive(Debug)]
pub struct Refusal {
    pub code: u16,
    pub message: String,
}

impl Api {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            identity: None,
        }
    }

    pub fn impersonating(&self, role: &Role, node: &str) -> Self {
        Self {
            client: self.client.clone(),
            identity: Some(role.user_and_group(node)),
        }
    }

    /// Fails if the server does, which no input may cause.
    pub async fn attempt(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<Result<Value, Refusal>> {
        let kind = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", kind);
        if let Some((user, group)) = &self.identity {
            request = request
                .header("impersonate-user", user)
                .header("impersonate-group", group);
        }
        if matches!(path, "/api" | "/apis") {
            request = request.header(
                "accept",
                "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
            );
        }
        let body = if body.is_null() {
            Vec::new()
        } else {
            serde_json::to_vec(body)?
        };
        match self.client.request(request.body(body)?).await {
            Ok(object) => Ok(Ok(object)),
            Err(kube::Error::Api(status)) if status.code < 500 => Ok(Err(Refusal {
                code: status.code,
                message: status.message,
            })),
            Err(error) => Err(error).with_context(|| format!("{method} {path}")),
        }
    }

    pub async fn send(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        match self.attempt(method, path, body).await? {
            Ok(object) => Ok(object),
            Err(Refusal { code, message }) => bail!("{method} {path}: {code} {message}"),
        }
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.send("GET", path, &Value::Null).await
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Repeats `attempt` until it succeeds.
pub async fn eventually<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < WAIT_TIMEOUT => tokio::time::sleep(Duration::from_millis(100)).await,
            outcome => return outcome,
        }
    }
}
