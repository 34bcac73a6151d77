//! Follows the host, and decides which granted ports of LoadBalancer Services this node serves at its own addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use keelson_hostnet::command;
use keelson_rules::node_balancer::{Port, REFUSAL_INTERVAL};
use tokio::time::Instant;

use crate::at_node::{Ports, SOCKET_RULE, Served, plan_ports};
use crate::host_ports::{Holder, HostPorts};
use crate::limits::{HOST_SCAN_INTERVAL, NODE_ADDRESSES_MAX};
use crate::model::{Entry, ServiceName};
use crate::node_ports::NodePorts;
use crate::render::TABLE;
use crate::reports::Reports;
use crate::service_rules::Context;

pub(crate) struct NodeBalancer {
    addresses: NodePorts,
    granted: Ports,
    host: HostPorts,
    /// When the host's ports are read next, if there is a grant.
    pub scan_due: Instant,
    /// `None` until the first grant.
    checks_sockets: Option<bool>,
    /// The ports of each Service that are not served, and when that was reported.
    reported: BTreeMap<ServiceName, (BTreeMap<Port, Holder>, Instant)>,
}

impl NodeBalancer {
    pub(crate) fn new(addresses: NodePorts, kubeconfig: Option<&Path>) -> Self {
        Self {
            addresses,
            granted: Ports::new(),
            host: HostPorts::load(kubeconfig, Instant::now()),
            scan_due: Instant::now(),
            checks_sockets: None,
            reported: BTreeMap::new(),
        }
    }

    pub(crate) fn is_used(&self) -> bool {
        !self.granted.is_empty()
    }

    /// Records a Service's granted ports. No new one is served before the host has been read again.
    pub(crate) fn grant(&mut self, name: &ServiceName, ports: BTreeSet<Port>) {
        if ports.is_empty() {
            self.granted.remove(name);
        } else if self.granted.get(name) != Some(&ports) {
            self.granted.insert(name.clone(), ports);
            self.scan_due = Instant::now();
        }
    }

    fn is_scan_due(&self, now: Instant) -> bool {
        self.is_used() && self.scan_due <= now
    }

    /// Reads the host's ports. Returns whether a sync has to follow.
    pub(crate) fn scan(&mut self, reports: &mut Reports) -> bool {
        let (before, now) = (self.holders(), Instant::now());
        if let Err(error) = self.host.scan(now).context("cannot read the host's ports") {
            reports.log("host ports", &error);
        }
        self.scan_due = now + HOST_SCAN_INTERVAL;
        before != self.holders()
            || self
                .reported
                .values()
                .any(|(_, at)| at.elapsed() >= REFUSAL_INTERVAL)
    }

    fn holders(&self) -> Vec<Option<Holder>> {
        self.granted
            .values()
            .flatten()
            .map(|port| self.host.holder(*port))
            .collect()
    }

    /// What to serve now. Reports what is left out.
    pub(crate) async fn update(
        &mut self,
        model: &BTreeMap<ServiceName, Entry>,
        uids: &BTreeMap<ServiceName, String>,
        context: &Context,
        reports: &mut Reports,
    ) -> Result<Served> {
        if self.is_scan_due(Instant::now()) {
            self.scan(reports);
        }
        let mut addresses = Vec::new();
        if self.is_used() {
            addresses = usable_addresses(self.addresses.fetch(&context.node)?, context);
            if self.checks_sockets.is_none() {
                let probed = probe_socket_rule().await;
                let probed = probed.inspect_err(|error| reports.failure("CannotCheckHostSockets", error));
                self.checks_sockets = Some(probed.is_ok());
            }
        }
        let (ports, refused) = plan_ports(model, &self.granted, &addresses, |port| self.host.holder(port));
        self.reported.retain(|name, (ports, at)| {
            refused.get(name) == Some(&*ports) && at.elapsed() < REFUSAL_INTERVAL
        });
        for (name, ports) in refused {
            self.reported.entry(name).or_insert_with_key(|name| {
                reports.refused_ports(name, uids.get(name), &ports);
                (ports, Instant::now())
            });
        }
        let saved = self.host.save(self.granted.values().flatten());
        if let Err(error) = saved.context("cannot record the host's ports") {
            reports.failure("FailedToRecordHostPorts", &error);
        }
        Ok(Served {
            addresses,
            ports,
            checks_sockets: self.checks_sockets == Some(true),
        })
    }
}

/// Leaves out link-local addresses and those of the pod network. The Node's own come first.
fn usable_addresses(mut addresses: Vec<IpAddr>, context: &Context) -> Vec<IpAddr> {
    addresses.retain(|ip| {
        let is_link_local = matches!(ip, IpAddr::V4(ip) if ip.is_link_local());
        !is_link_local && !context.node.pod_cidrs.iter().any(|range| range.contains(ip))
    });
    addresses.sort_by_key(|ip| (!context.node.addresses.contains(ip), *ip));
    addresses.dedup();
    addresses.truncate(NODE_ADDRESSES_MAX);
    addresses
}

/// A kernel without the module would refuse the whole transaction, and with it the rules of all Services.
async fn probe_socket_rule() -> Result<()> {
    let text = format!(
        "add table ip {TABLE}\nadd chain ip {TABLE} probe\nadd rule ip {TABLE} probe {SOCKET_RULE}\n"
    );
    let checked = command::run("nft", &["--check", "-f", "-"], &text).await;
    checked.map(drop).context(
        "without nft_socket, a new listener gets its port back from a Service only after some seconds",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_host_only_while_a_service_has_ports() {
        let mut balancer = NodeBalancer::new(NodePorts::Primary(None), None);
        let name = ServiceName {
            namespace: "ns".to_owned(),
            name: "web".to_owned(),
        };
        for (ports, expected) in [("", false), ("80/TCP", true), ("", false)] {
            balancer.grant(&name, Port::all_in(ports).collect());
            assert_eq!(balancer.is_scan_due(Instant::now()), expected);
        }
    }
}
