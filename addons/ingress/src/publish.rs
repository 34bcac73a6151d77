//! Publishes this node as an endpoint of the `keelson-ingress` Service, which has no selector.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_base::error::chain;
use keelson_client::Key;
use kube::api::{DeleteParams, Patch, PatchParams};
use kube::{Api, Resource};
use serde_json::json;
use tokio::time::Instant;

use crate::flags::Flags;
use crate::limits::{NODE_ADDRESSES_INTERVAL, NODE_ADDRESSES_MAX, RETRY_INTERVAL, SLOW_PASS_INTERVAL};
use crate::program::COMPONENT;
use crate::routing::backend::SERVICE_LABEL;
use crate::routing::proxy_ports::{ADDRESSES_ANNOTATION, allocated_addresses, parse_address};
use crate::watches::Watches;

/// This node's EndpointSlices, one per address family.
pub struct Publication<'a> {
    pub node: &'a str,
    pub flags: &'a Flags,
    pub watches: &'a Watches,
}

/// The hint keeps clients inside the cluster on their own node, away from failed ones.
pub fn endpoint(node: &str, address: &IpAddr) -> serde_json::Value {
    json!({"addresses": [address], "conditions": {"ready": true}, "nodeName": node,
        "hints": {"forNodes": [{"name": node}]}})
}

/// The control nodes mark the endpoint of a lost node.
pub(crate) fn is_ready(slice: &EndpointSlice) -> bool {
    let mut endpoints = slice.endpoints.iter().flatten();
    endpoints.all(|endpoint| endpoint.conditions.as_ref().and_then(|state| state.ready) != Some(false))
}

pub fn family(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

pub fn slice_name(node: &str, address: &IpAddr) -> String {
    format!("{node}-{}", family(address).to_lowercase())
}

/// Without those that no endpoint may have.
fn interface_addresses() -> BTreeSet<IpAddr> {
    let all = keelson_base::host::addresses().into_iter().flatten();
    all.filter(|own| own.is_routable()).map(|own| own.ip).collect()
}

impl Publication<'_> {
    fn api(&self) -> Api<EndpointSlice> {
        Api::namespaced(self.watches.informers.client().clone(), COMPONENT)
    }

    fn name(&self, address: &IpAddr) -> String {
        slice_name(self.node, address)
    }

    /// A restore can bring back a slice with an earlier address or port.
    fn is_outdated(&self, address: &IpAddr, wanted: &[(&str, u16)]) -> bool {
        let is_current = |slice: &EndpointSlice| {
            let addresses = slice
                .endpoints
                .iter()
                .flatten()
                .flat_map(|endpoint| &endpoint.addresses);
            let ports = slice.ports.iter().flatten().filter_map(|port| port.port);
            addresses.eq([&address.to_string()]) && ports.eq(wanted.iter().map(|(_, port)| i32::from(*port)))
        };
        let found = self.watches.slices.get(&Key::new(COMPONENT, &self.name(address)));
        found.is_ok_and(|slice| !slice.as_deref().is_some_and(is_current))
    }

    /// Writes the slices now and whenever one is deleted or outdated. `ports` are those that are open, by name. Never returns.
    pub async fn maintain(&self, ports: &[(&str, u16)]) {
        let is_outdated = || {
            self.flags
                .node_ip
                .iter()
                .any(|address| self.is_outdated(address, ports))
        };
        let mut updates = self.watches.endpoints_updated.subscribe();
        loop {
            let interfaces = interface_addresses();
            while let Err(error) = self.write(&interfaces, ports).await {
                tracing::warn!(
                    error = chain(&error),
                    "cannot publish this node's endpoint; retrying"
                );
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            // Two proxies with one node name would otherwise overwrite each other without a pause.
            tokio::time::sleep(RETRY_INTERVAL).await;
            let mut checks = tokio::time::interval(NODE_ADDRESSES_INTERVAL);
            let mut slow_pass =
                tokio::time::interval_at(Instant::now() + SLOW_PASS_INTERVAL, SLOW_PASS_INTERVAL);
            loop {
                tokio::select! {
                    _ = slow_pass.tick() => if is_outdated() { break },
                    Ok(()) = updates.changed() => if is_outdated() { break },
                    _ = checks.tick() => if interface_addresses() != interfaces { break },
                }
            }
        }
    }

    /// Where the proxy answers besides `--node-ip`, so that no node takes it for a backend there.
    fn further_addresses(&self, node: &Node, interfaces: &BTreeSet<IpAddr>) -> String {
        if let Some(only) = self
            .flags
            .bind_address
            .filter(|address| !address.is_unspecified())
        {
            return only.to_string();
        }
        let (mut addresses, services) = (interfaces.clone(), &self.watches.services);
        let reported = node
            .status
            .iter()
            .flat_map(|status| status.addresses.iter().flatten());
        addresses.extend(reported.filter_map(|one| parse_address(&one.address)));
        addresses.retain(|address| !self.flags.node_ip.contains(address));
        // Some load balancers put a Service's address on an interface.
        for namespace in services.namespaces() {
            for service in services.namespace(&namespace).objects {
                allocated_addresses(&service).for_each(|address| _ = addresses.remove(&address));
            }
        }
        Vec::from_iter(addresses.iter().take(NODE_ADDRESSES_MAX).map(IpAddr::to_string)).join(",")
    }

    async fn write(&self, interfaces: &BTreeSet<IpAddr>, ports: &[(&str, u16)]) -> Result<(), kube::Error> {
        let node = Api::<Node>::all(self.watches.informers.client().clone())
            .get(self.node)
            .await?;
        let further = self.further_addresses(&node, interfaces);
        let ports = Vec::from_iter(
            ports
                .iter()
                .map(|(name, port)| json!({"name": name, "port": port})),
        );
        for address in &self.flags.node_ip {
            let name = self.name(address);
            let slice = json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {
                    "name": name,
                    "labels": {SERVICE_LABEL: COMPONENT, "endpointslice.kubernetes.io/managed-by": COMPONENT},
                    "annotations": {ADDRESSES_ANNOTATION: further},
                    "ownerReferences": [node.owner_ref(&())],
                },
                "addressType": family(address),
                "ports": ports,
                "endpoints": [endpoint(self.node, address)],
            });
            self.api()
                .patch(
                    &name,
                    &PatchParams::apply(COMPONENT).force(),
                    &Patch::Apply(slice),
                )
                .await?;
        }
        Ok(())
    }

    pub async fn withdraw(&self) {
        for address in &self.flags.node_ip {
            match self
                .api()
                .delete(&self.name(address), &DeleteParams::default())
                .await
            {
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) => tracing::warn!(error = chain(&error), "cannot withdraw this node's endpoint"),
                Ok(_) => {}
            }
        }
    }
}
