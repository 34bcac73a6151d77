//! Keeps routes, masquerading, the bridge and the CNI configuration in line with the Nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Informer, Recorder};
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::Family;
use tokio::sync::Notify;

use crate::flags::Flags;
use crate::host::{Host, bridge_address};
use crate::members::{Checker, Members};
use crate::netlink::Netlink;
use crate::netlink::bridge::LastSeen;
use crate::plan::{self, Desired, Member};
use crate::problem::{Fault, Problem};
use crate::readiness::Readiness;
use crate::table::Table;
use crate::{cni, peers, render, wake};

const RETRY: Duration = Duration::from_secs(2);
/// Minimum time between passes. Every pod start causes a burst of link notifications.
const PAUSE: Duration = Duration::from_millis(200);

/// The pod network of one node.
pub struct Router<'a> {
    flags: &'a Flags,
    name: &'a str,
    nodes: &'a Informer<Node>,
    recorder: Recorder,
    netlink: Netlink,
    /// Indexed by whether the family is IPv6.
    masquerade: [Table; 2],
    bridge: LastSeen,
    members: Members,
    applied: Option<Desired>,
    reported: BTreeSet<Problem>,
}

impl<'a> Router<'a> {
    pub fn new(
        flags: &'a Flags,
        name: &'a str,
        nodes: &'a Informer<Node>,
        recorder: Recorder,
    ) -> Result<Self> {
        Ok(Self {
            flags,
            name,
            nodes,
            recorder,
            netlink: Netlink::connect()?,
            masquerade: [Family::Ip, Family::Ip6]
                .map(|family| Table::new(family, render::TABLE, "postrouting")),
            bridge: LastSeen::default(),
            members: Members::default(),
            applied: None,
            reported: BTreeSet::new(),
        })
    }

    /// Reconciles after every change of the Nodes or the kernel's state, and whenever `changed` is notified.
    pub async fn run(mut self, changed: &Arc<Notify>, ready: &Readiness) -> Result<()> {
        let (rules, routes) = (Monitor::nftables()?, Monitor::routes()?);
        wake::on_change(self.nodes, changed);
        self.nodes.synced().await;
        let mut last_error = None;
        loop {
            let error = self.reconcile().await.err().map(|error| format!("{error:#}"));
            self.report();
            let reported = |name: &str| {
                self.nodes
                    .get("", name)
                    .map(|node| peers::addresses(&node))
                    .unwrap_or_default()
            };
            ready.peers.send_replace(
                self.applied
                    .is_some()
                    .then(|| peers::choose(self.name, &self.members.all, reported)),
            );
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!("cannot set up the pod network; retrying: {error}");
            }
            let problem = self.reported.iter().find(|problem| problem.breaks(self.name));
            match problem.map(Problem::to_string).or_else(|| error.clone()) {
                Some(reason) => ready.routing.fail(reason),
                None => ready.routing.pass(),
            }
            last_error = error;
            if self.applied.is_some() || last_error.is_none() {
                tokio::time::sleep(PAUSE).await;
            }
            tokio::select! {
                () = changed.notified() => {}
                () = rules.changed(), if last_error.is_none() => {}
                () = routes.changed(), if last_error.is_none() => {}
                () = tokio::time::sleep(RETRY), if last_error.is_some() => {}
            }
        }
    }

    async fn reconcile(&mut self) -> Result<()> {
        let mut host = self.netlink.host().await?;
        host.configured = cni::configured_ranges(&self.flags.cni_conf_dir);
        let checker = Checker {
            own: self.name,
            cluster_cidrs: &self.flags.cluster_cidr,
            host: &host,
        };
        self.members = checker.check(&self.nodes.list(), &self.members);
        let claimed = self.nodes.get("", self.name);
        let claimed = claimed.and_then(|node| Member::new(&node, &self.flags.cluster_cidr));
        let Some((claimed, own)) = claimed.zip(self.members.get(self.name).cloned()) else {
            bail!(
                "waiting for Node {} to have an InternalIP and a pod range in a family of --cluster-cidr; check \
                 the kubelet and kube-controller-manager",
                self.name
            );
        };
        // Before the bridge loses its address, so that no new pod sets it again.
        let is_refused = own.pod_cidrs.len() < claimed.pod_cidrs.len();
        if is_refused {
            cni::remove_conf(&self.flags.cni_conf_dir)?;
        }
        let ranges = host.pod_only_ranges(&own, &self.flags.cluster_cidr);
        let closed = self.netlink.apply_fallbacks(ranges).await;
        self.renumber_bridge(&own, &host).await?;
        let links = self.netlink.links_of(&own.addresses).await?;
        let mut desired =
            plan::plan(&own, &self.members.all, &links, self.flags.backend).with_context(|| {
                format!(
                    "no interface has the node's address {:?}; restore it, or run `kubeadm repair address`",
                    own.addresses
                )
            })?;
        self.yield_to_foreign_routes(&mut desired, &host);
        for cidr in &desired.pod_cidrs {
            let table = &mut self.masquerade[usize::from(cidr.addr().is_ipv6())];
            table
                .ensure(&render::masquerade(*cidr, &self.flags.cluster_cidr))
                .await?;
        }
        let device = self.netlink.apply_tunnel(&desired).await?;
        let routed = self
            .netlink
            .apply_routes(&desired, self.applied.as_ref(), device)
            .await;
        let bridged = if is_refused {
            Ok(())
        } else {
            self.restore_bridge(&desired).await
        };
        // Written last, because it makes the node Ready. One Node whose route fails must not prevent that.
        if !is_refused {
            cni::update_conf(&self.flags.cni_conf_dir, &render::cni_conf(&desired))?;
        }
        if self.applied.as_ref() != Some(&desired) && !is_refused {
            tracing::info!(pod_cidrs = ?desired.pod_cidrs, routes = desired.routes.len(), "the pod network is set up");
        }
        self.applied = Some(desired);
        routed.and(bridged).and(closed)
    }

    async fn restore_bridge(&mut self, desired: &Desired) -> Result<()> {
        let is_foreign = |problem: &Problem| matches!(problem.fault, Fault::ForeignBridgeAddress(_));
        if self.members.problems.iter().any(is_foreign) {
            return Ok(());
        }
        let applied = self
            .netlink
            .apply_bridge(desired, &self.flags.cni_state_dir, &mut self.bridge);
        applied
            .await
            .with_context(|| format!("cannot set up {}", render::BRIDGE))
    }

    /// The bridge plugin refuses to attach pods while the bridge has the address of another range.
    async fn renumber_bridge(&mut self, own: &Member, host: &Host) -> Result<()> {
        let wanted: Vec<_> = own.pod_cidrs.iter().copied().map(bridge_address).collect();
        let stale = host.stale_bridge_addresses(&own.pod_cidrs, &self.flags.cluster_cidr);
        for old in &stale {
            let new = wanted
                .iter()
                .find(|new| new.addr().is_ipv6() == old.addr().is_ipv6());
            self.netlink.replace_bridge_address(*old, new.copied()).await?;
            let message = format!(
                "Pod range {} is no longer in use; its pods must be recreated",
                old.trunc()
            );
            self.warn(self.name, "PodCIDRChanged", message);
        }
        let is_numbered = host
            .bridge
            .iter()
            .any(|net| net.addr().is_ipv4() && wanted.contains(net));
        if !is_numbered && wanted.iter().any(|net| net.addr().is_ipv4()) {
            let foreign = host
                .bridge
                .iter()
                .filter(|net| net.addr().is_ipv4() && !stale.contains(net));
            let problems = foreign.map(|net| Problem::new(self.name, Fault::ForeignBridgeAddress(*net)));
            self.members.problems.extend(problems);
        }
        Ok(())
    }

    /// Leaves out the ranges that another program routes. That is a problem unless its route leads to their node.
    fn yield_to_foreign_routes(&mut self, desired: &mut Desired, host: &Host) {
        for member in &self.members.all {
            for range in &member.pod_cidrs {
                let Some(gateway) = host.foreign_route(*range) else {
                    continue;
                };
                desired.routes.remove(range);
                if gateway.is_none_or(|gateway| !member.addresses.contains(&gateway)) {
                    let problem = Problem::new(&member.name, Fault::ForeignRoute(*range));
                    self.members.problems.push(problem);
                }
            }
        }
    }

    /// Reports each problem once while it lasts.
    fn report(&mut self) {
        let present: BTreeSet<_> = self.members.problems.iter().cloned().collect();
        for Problem { node, fault } in present.difference(&self.reported) {
            self.warn(node, fault.reason(), format!("On node {}: {fault}", self.name));
        }
        self.reported = present;
    }

    fn warn(&self, node: &str, reason: &str, message: String) {
        tracing::warn!(node, reason, "{message}");
        if let Some(node) = self.nodes.get("", node) {
            self.recorder.event(&*node, EventType::Warning, reason, message);
        }
    }
}
