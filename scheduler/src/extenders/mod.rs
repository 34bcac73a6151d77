//! Scheduler extenders: HTTP services that filter and score nodes after the plugins, and may review
//! preemption and bind pods.

mod advice;
pub(crate) mod preemption;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use advice::Advice;
pub(crate) use advice::PreemptionAdvice;
use anyhow::Context;
use http_body_util::{BodyExt, Limited};
use k8s_openapi::api::core::v1 as api;
use keelson_client::Informer;
use kube::config::KubeConfigOptions;
use kube::runtime::watcher;
use kube::{Api, Client};
use serde_json::{Value, json};

use crate::config::ExtenderConfig;
use crate::limits::{EXTENDER_RESPONSE_MAX, EXTENDER_TIMEOUT};
use crate::model::pod::Pod;
use crate::requests::Objects;

/// Why the extenders could not be consulted.
#[derive(Debug, thiserror::Error)]
pub enum ExtenderError {
    #[error("extender {host} failed to {verb}")]
    Call {
        host: String,
        verb: String,
        source: anyhow::Error,
    },
    #[error("cannot read the pod for the extenders")]
    Pod(#[source] anyhow::Error),
}

/// One extender.
pub struct Extender {
    config: ExtenderConfig,
    host: String,
    client: Client,
    timeout: Duration,
}

/// The extenders in the order they are called.
pub struct Extenders {
    all: Vec<Extender>,
    api: Client,
    /// Whole Node objects, kept only if an extender has no node cache of its own.
    nodes: Option<Informer<api::Node>>,
    /// Whole Pod objects, kept only if such an extender reviews preemption.
    pods: Option<Informer<api::Pod>>,
}

impl Extender {
    async fn new(config: ExtenderConfig) -> anyhow::Result<Self> {
        let kubeconfig = serde_json::from_value(config.as_kubeconfig())?;
        let mut connection =
            kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        connection.proxy_url = None;
        let timeout = config
            .http_timeout
            .as_deref()
            .map(keelson_rules::time::parse_std_duration)
            .transpose()
            .context("httpTimeout")?;
        Ok(Self {
            host: connection.cluster_url.host().unwrap_or_default().to_owned(),
            client: keelson_client::connect_config(connection, "kube-scheduler")?,
            timeout: timeout
                .filter(|timeout| !timeout.is_zero())
                .unwrap_or(EXTENDER_TIMEOUT),
            config,
        })
    }

    fn is_interested(&self, pod: &Pod) -> bool {
        let managed = &self.config.managed_resources;
        managed.is_empty()
            || pod
                .class
                .request
                .scalars
                .iter()
                .any(|(name, _)| managed.iter().any(|resource| *resource.name == **name))
    }

    async fn call(&self, verb: &str, arguments: &Value) -> Result<Value, ExtenderError> {
        let response = tokio::time::timeout(self.timeout, self.post(verb, arguments)).await;
        response
            .context("timed out")
            .flatten()
            .map_err(|source| self.failure(verb, source))
    }

    fn failure(&self, verb: &str, source: anyhow::Error) -> ExtenderError {
        ExtenderError::Call {
            host: self.host.clone(),
            verb: verb.to_owned(),
            source,
        }
    }

    async fn post(&self, verb: &str, arguments: &Value) -> anyhow::Result<Value> {
        let request = http::Request::post(format!("/{verb}"))
            .header(http::header::CONTENT_TYPE, "application/json")
            .body(serde_json::to_vec(arguments)?.into())?;
        let response = self.client.send(request).await?;
        anyhow::ensure!(
            response.status() == http::StatusCode::OK,
            "HTTP status {}",
            response.status()
        );
        let body = Limited::new(response.into_body(), EXTENDER_RESPONSE_MAX)
            .collect()
            .await
            .map_err(anyhow::Error::from_boxed)?;
        let result: Value = serde_json::from_slice(&body.to_bytes())?;
        let error = advice::field(&result, "Error").as_str().unwrap_or_default();
        anyhow::ensure!(error.is_empty(), "{error}");
        Ok(result)
    }

    pub(crate) fn is_ignorable(&self) -> bool {
        self.config.ignorable
    }

    /// Asks the extender to bind the pod.
    pub async fn bind(&self, pod: &Pod, node: &str) -> Result<(), ExtenderError> {
        let arguments = json!({"PodName": pod.name, "PodNamespace": pod.class.namespace, "PodUID": pod.uid.0,
            "Node": node});
        self.call(&self.config.bind_verb, &arguments).await.map(drop)
    }
}

pub(crate) fn log_skipped(error: ExtenderError) {
    tracing::warn!(error = keelson_base::error::chain(&error), "skipping an extender");
}

impl Extenders {
    /// Prepares the clients. Ignorable extenders are called last.
    pub async fn new(configs: &[ExtenderConfig], api: Client) -> anyhow::Result<Self> {
        let mut all = Vec::new();
        for (position, config) in configs
            .iter()
            .enumerate()
            .filter(|(_, config)| config.is_called())
        {
            all.push(
                Extender::new(config.clone())
                    .await
                    .with_context(|| format!("extenders[{position}]"))?,
            );
        }
        all.sort_by_key(|extender| extender.config.ignorable);
        let needs_nodes = all.iter().any(|extender| !extender.config.node_cache_capable);
        let nodes =
            needs_nodes.then(|| keelson_client::informer(Api::all(api.clone()), watcher::Config::default()));
        let needs_pods = configs
            .iter()
            .any(|config| !config.node_cache_capable && !config.preempt_verb.is_empty());
        let pods =
            needs_pods.then(|| keelson_client::informer(Api::all(api.clone()), watcher::Config::default()));
        Ok(Self {
            all,
            api,
            nodes,
            pods,
        })
    }

    /// Whether any extender handles the pod.
    pub fn are_interested(&self, pod: &Pod) -> bool {
        self.all.iter().any(|extender| extender.is_interested(pod))
    }

    /// The extender that binds this pod in place of the scheduler.
    pub fn binder(&self, pod: &Pod) -> Option<&Extender> {
        self.all
            .iter()
            .find(|extender| !extender.config.bind_verb.is_empty() && extender.is_interested(pod))
    }

    /// Has the feasible nodes filtered and scored.
    ///
    /// # Errors
    /// The filter call of an extender that is not ignorable failed.
    pub async fn consult(&self, pod: &Pod, nodes: Vec<Box<str>>) -> Result<Advice, ExtenderError> {
        self.consult_with(pod, nodes, &mut PreemptionAdvice::default())
            .await
    }

    /// Like [`Self::consult`], and notes what the responses mean for preemption.
    pub(crate) async fn consult_with(
        &self,
        pod: &Pod,
        mut nodes: Vec<Box<str>>,
        preemption: &mut PreemptionAdvice,
    ) -> Result<Advice, ExtenderError> {
        let mut advice = Advice::default();
        if nodes.is_empty() {
            return Ok(advice);
        }
        let object = self.fetch_pod(pod, &nodes).await.map_err(ExtenderError::Pod)?;
        let interested: Vec<_> = self
            .all
            .iter()
            .filter(|extender| extender.is_interested(pod))
            .collect();
        for extender in &interested {
            if extender.config.filter_verb.is_empty() || nodes.is_empty() {
                continue;
            }
            match extender
                .call(
                    &extender.config.filter_verb,
                    &self.arguments(extender, &object, &nodes),
                )
                .await
            {
                Ok(result) => advice.apply_filter(&result, &mut nodes, preemption),
                Err(error) if extender.config.ignorable => log_skipped(error),
                Err(error) => return Err(error),
            }
        }
        for extender in &interested {
            if extender.config.prioritize_verb.is_empty() || nodes.len() < 2 {
                continue;
            }
            match extender
                .call(
                    &extender.config.prioritize_verb,
                    &self.arguments(extender, &object, &nodes),
                )
                .await
            {
                Ok(scores) => advice.add_scores(&scores, extender.config.weight),
                Err(error) => log_skipped(error),
            }
        }
        Ok(advice)
    }

    /// The scheduler keeps only part of each pod. Fails if the node cache lags, so that the pod is retried soon.
    async fn fetch_pod(&self, pod: &Pod, nodes: &[Box<str>]) -> anyhow::Result<api::Pod> {
        let pods = Objects::new(&self.api, Some(&pod.class.namespace));
        let object = tokio::time::timeout(EXTENDER_TIMEOUT, pods.get(&pod.name)).await??;
        let is_current = self
            .nodes
            .as_ref()
            .is_none_or(|cache| nodes.iter().all(|name| cache.get("", name).is_some()));
        anyhow::ensure!(is_current, "the node cache is not synced");
        Ok(object)
    }

    fn arguments(&self, extender: &Extender, pod: &api::Pod, names: &[Box<str>]) -> Value {
        let Some(cache) = self
            .nodes
            .as_ref()
            .filter(|_| !extender.config.node_cache_capable)
        else {
            return json!({"Pod": pod, "Nodes": null, "NodeNames": names});
        };
        let nodes: Vec<Value> = names
            .iter()
            .filter_map(|name| cache.get("", name))
            .map(|node| json!(*node))
            .collect();
        json!({"Pod": pod, "Nodes": {"metadata": {}, "items": nodes}, "NodeNames": null})
    }
}
