//! Publishes the answers to challenges, and waits until the nodes give them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::StreamExt;
use http::header::HOST;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_base::dial::Connector;
use kube::api::{DeleteParams, PostParams};
use kube::{Api, Client};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::limits::{PROBE_BYTES_MAX, PROBE_INTERVAL, PROBES_MAX, PROPAGATION_TIMEOUT};
use super::transport::Transport;
use crate::program::COMPONENT;
use crate::routing::ACME_CHALLENGES;
use crate::routing::challenges::{self, Answer};

/// The answers of the orders in progress. Each write replaces the whole ConfigMap, and so what an earlier leader left.
pub struct Answers {
    api: Api<ConfigMap>,
    by_namespace: Mutex<BTreeMap<String, Vec<Answer>>>,
}

impl Answers {
    pub fn new(client: &Client) -> Self {
        Self {
            api: Api::namespaced(client.clone(), COMPONENT),
            by_namespace: Mutex::default(),
        }
    }

    pub async fn publish(&self, namespace: &str, answers: Vec<Answer>) -> Result<(), kube::Error> {
        let mut all = self.by_namespace.lock().await;
        all.insert(namespace.to_owned(), answers);
        self.write(&all).await
    }

    /// An answer that stays behind is harmless, so a failure is only logged.
    pub async fn withdraw(&self, namespace: &str) {
        let mut all = self.by_namespace.lock().await;
        if all.remove(namespace).is_some() {
            log_failure(self.write(&all).await);
        }
    }

    pub async fn withdraw_all(&self) {
        let mut all = self.by_namespace.lock().await;
        all.clear();
        log_failure(self.write(&all).await);
    }

    async fn write(&self, all: &BTreeMap<String, Vec<Answer>>) -> Result<(), kube::Error> {
        let is_missing =
            |error: &kube::Error| matches!(error, kube::Error::Api(status) if status.code == 404);
        if all.is_empty() {
            return match self.api.delete(challenges::NAME, &DeleteParams::default()).await {
                Err(error) if !is_missing(&error) => Err(error),
                _ => Ok(()),
            };
        }
        let (map, params) = (challenges::render(all.values().flatten()), PostParams::default());
        match self.api.replace(challenges::NAME, &params, &map).await {
            Err(error) if is_missing(&error) => self.api.create(&params, &map).await.map(drop),
            outcome => outcome.map(drop),
        }
    }
}

fn log_failure(outcome: Result<(), kube::Error>) {
    if let Err(error) = outcome {
        let error = keelson_base::error::chain(&error);
        tracing::warn!(error, "cannot withdraw ACME challenges");
    }
}

/// The HTTP port of each node that has published itself and is not lost.
pub fn node_addresses(slices: &[Arc<EndpointSlice>]) -> Vec<SocketAddr> {
    let ready = slices.iter().filter(|slice| crate::publish::is_ready(slice));
    let addresses = ready.filter_map(|slice| {
        let mut ports = slice.ports.iter().flatten();
        let port = ports.find(|port| port.name.as_deref() == Some("http"))?.port?;
        let address = slice.endpoints.as_ref()?.first()?.addresses.first()?;
        Some(SocketAddr::new(address.parse().ok()?, port.try_into().ok()?))
    });
    addresses.collect()
}

/// Returns the nodes that did not give the answer in time. A node that is down must not stop all renewals.
pub async fn await_nodes(nodes: Vec<SocketAddr>, answer: &Answer) -> Vec<SocketAddr> {
    let transport = Transport::new(Connector::default());
    let deadline = Instant::now() + PROPAGATION_TIMEOUT;
    let probes = futures::stream::iter(nodes).map(|node| {
        let probe = timeout_at(deadline, await_node(&transport, node, answer));
        async move { probe.await.err().map(|_| node) }
    });
    let late = probes.buffer_unordered(PROBES_MAX).filter_map(std::future::ready);
    late.collect().await
}

async fn await_node(transport: &Transport<Connector>, node: SocketAddr, answer: &Answer) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let request = http::Request::get(format!("http://{node}{ACME_CHALLENGES}{}", answer.token));
        if let Ok(request) = request.header(HOST, &answer.host).body(Default::default())
            && let Ok(response) = transport.send(request, PROBE_BYTES_MAX).await
            && response.body() == answer.text.as_bytes()
        {
            return;
        }
    }
}
