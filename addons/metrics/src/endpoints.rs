//! Publishes this instance as an endpoint of the Service, and withdraws instances that stopped responding.
//!
//! An aggregated API that fails breaks discovery and namespace deletion for the whole cluster. No kubelet probes a host
//! process, so the instances probe each other. One that was withdrawn by mistake publishes itself again.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use http::Uri;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_client::{Informer, informer};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::limits::{PROBE_FAILURES, PROBE_PERIOD, PROBE_TIMEOUT, SLOW_PASS_INTERVAL, WRITE_TIMEOUT};

const NAMESPACE: &str = "kube-system";
const SERVICE: &str = "keelson-metrics";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

pub struct Endpoints {
    api: Api<EndpointSlice>,
    slices: Informer<EndpointSlice>,
    services: Informer<Service>,
    node: String,
    address: SocketAddr,
    slice_name: String,
    /// Connections to the instances that passed the last probe.
    peers: HashMap<Uri, Client>,
    failures: Failures,
}

/// How many probes in a row each instance has failed, by the name of its slice.
#[derive(Default)]
struct Failures(BTreeMap<String, usize>);

impl Failures {
    /// Records the instances that failed in one round, and returns the one to withdraw, if any.
    ///
    /// When several fail at once, the fault may be this node's. The wait therefore grows with their number.
    fn record(&mut self, failed: impl Iterator<Item = String>) -> Option<String> {
        let counted = failed.map(|name| (self.0.get(&name).map_or(1, |count| count + 1), name));
        self.0 = counted.map(|(count, name)| (name, count)).collect();
        let needed = PROBE_FAILURES * self.0.len();
        let (name, _) = self
            .0
            .iter()
            .filter(|(_, count)| **count >= needed)
            .max_by_key(|(_, count)| **count)?;
        self.0.remove_entry(&name.clone()).map(|(name, _)| name)
    }
}

impl Endpoints {
    pub fn new(client: Client, node: String, address: SocketAddr) -> Self {
        let api = Api::namespaced(client.clone(), NAMESPACE);
        let managed = watcher::Config::default().labels(&format!("{MANAGED_BY}={SERVICE}"));
        let named = watcher::Config::default().fields(&format!("metadata.name={SERVICE}"));
        Self {
            slices: informer(api.clone(), managed),
            services: informer(Api::namespaced(client, NAMESPACE), named),
            slice_name: format!("{SERVICE}-{node}"),
            peers: HashMap::new(),
            failures: Failures::default(),
            api,
            node,
            address,
        }
    }

    /// Runs until it is cancelled.
    pub async fn maintain(&mut self) {
        let changed = Arc::new(Notify::new());
        let (slice_changed, service_changed) = (changed.clone(), changed.clone());
        self.slices.on(move |_| slice_changed.notify_one());
        self.services.on(move |_| service_changed.notify_one());
        loop {
            match self.sync().await {
                Ok(()) if self.slices.len() <= 1 => _ = timeout(SLOW_PASS_INTERVAL, changed.notified()).await,
                Ok(()) => {}
                Err(error) => tracing::warn!(
                    "cannot update the endpoints of {NAMESPACE}/{SERVICE}; retrying: {error:#}"
                ),
            }
            tokio::time::sleep(PROBE_PERIOD).await;
        }
    }

    /// Deletes this instance's slice.
    pub async fn withdraw(&self) -> anyhow::Result<()> {
        self.delete(&self.slice_name, None).await
    }

    async fn sync(&mut self) -> anyhow::Result<()> {
        let Some(service) = self.services.get(NAMESPACE, SERVICE) else {
            return Ok(());
        };
        let wanted = self.slice(&service)?;
        let is_published = self.slices.get(NAMESPACE, &self.slice_name).is_some_and(|slice| {
            slice.endpoints == wanted.endpoints
                && slice.ports == wanted.ports
                && slice.owner_references() == wanted.owner_references()
        });
        if is_published {
            return self.probe_peers().await;
        }
        let params = PatchParams::apply(SERVICE).force();
        timeout(
            WRITE_TIMEOUT,
            self.api.patch(&self.slice_name, &params, &Patch::Apply(wanted)),
        )
        .await??;
        Ok(())
    }

    async fn probe_peers(&mut self) -> anyhow::Result<()> {
        let mut known = std::mem::take(&mut self.peers);
        let others = self
            .slices
            .list()
            .into_iter()
            .filter(|slice| slice.name_any() != self.slice_name);
        let probes = others.filter_map(|slice| {
            let url = url_of(&slice)?;
            let client = known.remove(&url);
            Some(async move { (probe(&url, client).await, url, slice) })
        });
        let mut failed = HashMap::new();
        for (outcome, url, slice) in futures::future::join_all(probes).await {
            match outcome {
                Ok(client) => _ = self.peers.insert(url, client),
                Err(error) => _ = failed.insert(slice.name_any(), (error, url, slice)),
            }
        }
        let Some(name) = self.failures.record(failed.keys().cloned()) else {
            return Ok(());
        };
        let (error, url, slice) = &failed[&name];
        tracing::warn!(%url, "withdrawing an instance that does not respond: {error:#}");
        self.delete(&name, slice.resource_version()).await
    }

    async fn delete(&self, name: &str, resource_version: Option<String>) -> anyhow::Result<()> {
        let params = DeleteParams::default().preconditions(Preconditions {
            resource_version,
            uid: None,
        });
        match timeout(WRITE_TIMEOUT, self.api.delete(name, &params)).await? {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            outcome => Ok(outcome.map(drop)?),
        }
    }

    /// The hint makes each API server prefer the instance on its own node.
    fn slice(&self, service: &Service) -> serde_json::Result<EndpointSlice> {
        serde_json::from_value(json!({
            "metadata": {
                "name": self.slice_name,
                "labels": {"kubernetes.io/service-name": SERVICE, MANAGED_BY: SERVICE},
                "ownerReferences": [service.owner_ref(&())],
            },
            "addressType": if self.address.is_ipv4() { "IPv4" } else { "IPv6" },
            "ports": [{"name": "https", "protocol": "TCP", "port": self.address.port()}],
            "endpoints": [{
                "addresses": [self.address.ip()],
                "conditions": {"ready": true, "serving": true, "terminating": false},
                "nodeName": self.node,
                "hints": {"forNodes": [{"name": self.node}]},
            }],
        }))
    }
}

fn url_of(slice: &EndpointSlice) -> Option<Uri> {
    let address = slice.endpoints.as_ref()?.first()?.addresses.first()?;
    crate::scrape::https_url(address, slice.ports.as_ref()?.first()?.port?)
}

/// Like a kubelet's HTTPS probe, this sends no credentials and does not verify the certificate.
async fn probe(url: &Uri, client: Option<Client>) -> anyhow::Result<Client> {
    let client = match client {
        Some(client) => client,
        None => {
            let mut config = kube::Config::new(url.clone());
            config.accept_invalid_certs = true;
            config.root_cert = Some(Vec::new());
            keelson_client::connect_config(config, crate::user_agent::USER_AGENT)?
        }
    };
    let request = http::Request::get("/livez").body(kube::client::Body::empty())?;
    let status = timeout(PROBE_TIMEOUT, client.send(request)).await??.status();
    anyhow::ensure!(status.is_success(), "/livez responded with {status}");
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each round lists the instances that fail, by one letter each.
    fn withdrawn(rounds: &str) -> String {
        let mut failures = Failures::default();
        let record = |round: &str| {
            failures
                .record(round.chars().map(String::from))
                .unwrap_or("-".to_owned())
        };
        rounds.split(',').map(record).collect()
    }

    #[test]
    fn withdraws_after_consecutive_failures_and_later_if_several_fail() {
        assert_eq!(withdrawn("a,a,a"), "--a");
        assert_eq!(withdrawn("a,a,,a,a"), "-----");
        assert_eq!(withdrawn("ab,ab,ab,ab,ab,ab,a"), "-----ba");
    }
}
