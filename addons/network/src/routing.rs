//! Keeps routes, masquerading, the bridge and the CNI configuration in line with the Nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{EventType, Informer, Recorder};
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::Family;
use tokio::sync::Notify;

use crate::detour::Detour;
use crate::encryption::Encryption;
use crate::flags::Flags;
use crate::host::{Host, bridge_address};
use crate::members::{Checker, Members};
use crate::netlink::Netlink;
use crate::netlink::bridge::LastSeen;
use crate::paths::Path;
use crate::paths::targets::{Candidates, PodMtu};
use crate::plan::{Backend, Desired, Link, Member};
use crate::prober::Prober;
use crate::problem::{Fault, Problem};
use crate::readiness::Readiness;
use crate::table::Table;
use crate::{cni, peers, render, tunnels, wake};

const RETRY: Duration = Duration::from_secs(2);
/// Minimum time between passes. Every pod start causes a burst of link notifications.
const PAUSE: Duration = Duration::from_millis(200);

/// The pod network of one node.
pub struct Router<'a> {
    flags: &'a Flags,
    name: &'a str,
    nodes: &'a Informer<Node>,
    prober: &'a Prober,
    encryption: Option<Encryption<'a>>,
    recorder: Recorder,
    netlink: Netlink,
    /// Indexed by whether the family is IPv6.
    masquerade: [Table; 2],
    bridge: LastSeen,
    detour: Detour,
    members: Members,
    applied: Option<Desired>,
    has_fallen_back: bool,
    reported: BTreeSet<Problem>,
}

impl<'a> Router<'a> {
    pub fn new(
        flags: &'a Flags,
        name: &'a str,
        nodes: &'a Informer<Node>,
        prober: &'a Prober,
        encryption: Option<Encryption<'a>>,
        recorder: Recorder,
    ) -> Result<Self> {
        Ok(Self {
            flags,
            name,
            nodes,
            prober,
            encryption,
            recorder,
            netlink: Netlink::connect()?,
            masquerade: [Family::Ip, Family::Ip6]
                .map(|family| Table::new(family, render::TABLE, "postrouting")),
            bridge: LastSeen::default(),
            detour: Detour::new(),
            members: Members::default(),
            applied: None,
            has_fallen_back: false,
            reported: BTreeSet::new(),
        })
    }

    /// Reconciles after every change of the Nodes or the kernel's state, and whenever `changed` is notified.
    pub async fn run(
        mut self,
        pods_may_start: &Notify,
        changed: &Arc<Notify>,
        ready: &Readiness,
    ) -> Result<()> {
        let (rules, routes) = (Monitor::nftables()?, Monitor::routes()?);
        wake::on_change(self.nodes, changed);
        self.wait_for_api(pods_may_start, [&rules, &routes]).await;
        let mut last_error = None;
        loop {
            let error = self.reconcile().await.err().map(|error| format!("{error:#}"));
            if error.is_some() {
                self.protect().await;
            }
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
            let tunnelled = self
                .applied
                .as_ref()
                .map(|applied| tunnels::describe(applied, &self.members.all));
            ready.tunnels.send_replace(tunnelled.unwrap_or_default());
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!("cannot set up the pod network; retrying: {error}");
            }
            let problem = self.reported.iter().find(|problem| problem.breaks(self.name));
            match problem.map(Problem::to_string).or_else(|| error.clone()) {
                Some(reason) => ready.routing.fail(reason),
                None => ready.routing.pass(),
            }
            match self.encryption.as_ref().and_then(Encryption::complaint) {
                Some(reason) => ready.encryption.fail(reason),
                None => ready.encryption.pass(),
            }
            last_error = error;
            let interval = last_error
                .as_ref()
                .map(|_| RETRY)
                .or(self.encryption.as_ref().map(Encryption::interval));
            if self.applied.is_some() || last_error.is_none() {
                tokio::time::sleep(PAUSE).await;
            }
            tokio::select! {
                () = changed.notified() => {}
                () = rules.changed(), if last_error.is_none() => {}
                () = routes.changed(), if last_error.is_none() => {}
                () = tokio::time::sleep(interval.unwrap_or(wake::SLOW_PASS_INTERVAL)) => {}
            }
        }
    }

    async fn wait_for_api(&mut self, pods_may_start: &Notify, [rules, routes]: [&Monitor; 2]) {
        let nodes = self.nodes;
        let mut listed = std::pin::pin!(async { tokio::join!(pods_may_start.notified(), nodes.synced()) });
        loop {
            self.protect().await;
            tokio::select! {
                _ = &mut listed => return,
                () = rules.changed() => {}
                () = routes.changed() => {}
            }
        }
    }

    /// Keeps plain text blocked while the network cannot be set up.
    async fn protect(&mut self) {
        if let Some(encryption) = &mut self.encryption
            && let Err(error) = encryption.protect().await
        {
            tracing::warn!("{error:#}");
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
                "waiting for Node {} to have an IP address and a pod range in a family of --cluster-cidr; check \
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
        self.connect(&own, &host, is_refused).await.and(closed)
    }

    /// Sets the rules and the routes, and unless one of this node's ranges `is_refused`, lets pods start.
    async fn connect(&mut self, own: &Member, host: &Host, is_refused: bool) -> Result<()> {
        let links = self.netlink.links_of(&own.addresses).await?;
        let mut candidates = self.plain_candidates(own, &links).await.with_context(|| {
            format!(
                "no interface has the node's address {:?}; restore it, or run `kubeadm repair address`",
                own.addresses
            )
        })?;
        for cidr in &own.pod_cidrs {
            let rules =
                [render::masquerade, render::path_rules].map(|part| part(*cidr, &self.flags.cluster_cidr));
            self.masquerade[usize::from(cidr.addr().is_ipv6())]
                .ensure(&rules.concat())
                .await?;
        }
        let (paths, link_mtu) = (self.paths(&candidates, &links).await?, candidates.link_mtu);
        let encrypted = match &mut self.encryption {
            Some(encryption) => encryption.apply(&paths).await,
            None => Ok(()),
        };
        self.yield_to_foreign_routes(&mut candidates.preferred, host);
        let mut desired = candidates.choose(&paths, &mut self.has_fallen_back);
        let device = self.netlink.apply_tunnel(&desired).await?;
        let mut outcome = self
            .netlink
            .apply_routes(&desired, &paths, self.applied.as_ref(), device)
            .await;
        if !is_refused {
            outcome = outcome.and(self.restore_bridge(&desired).await);
            self.detour.apply(&desired.pod_cidrs, &self.bridge).await?;
            // Written last, because it makes the node Ready. One Node whose route fails must not prevent that.
            self.write_conf(&mut desired, link_mtu)?;
            if self.applied.as_ref() != Some(&desired) {
                let routes = desired.routes.len();
                tracing::info!(pod_cidrs = ?desired.pod_cidrs, routes, "the pod network is set up");
            } else if host.configured.is_empty() {
                crate::repairs::note(
                    "CNIConfigRestored",
                    "Wrote the missing or damaged CNI configuration again",
                );
            }
        }
        for (reason, message) in self
            .applied
            .iter()
            .flat_map(|old| tunnels::switches(old, &desired, &self.members.all))
        {
            self.warn(self.name, reason, message);
        }
        self.applied = Some(desired);
        encrypted.and(outcome)
    }

    /// The routes to the nodes that WireGuard does not serve. `None` if there is no link.
    async fn plain_candidates(&mut self, own: &Member, links: &[Link]) -> Option<Candidates> {
        let Some(encryption) = &mut self.encryption else {
            return Candidates::new(own, &self.members.all, links, self.flags.backend);
        };
        let link_mtu = links.iter().map(|link| link.mtu).min()?;
        let plain = encryption
            .prepare(own, &mut self.members, self.nodes, link_mtu)
            .await;
        // An unused VXLAN device would still accept packets from anyone.
        let backend = if plain.is_empty() {
            Backend::Auto
        } else {
            self.flags.backend
        };
        Candidates::new(own, &plain, links, backend)
    }

    /// Tells the prober what to measure, and returns what it knows.
    async fn paths(&self, candidates: &Candidates, links: &[Link]) -> Result<BTreeMap<IpNet, Path>> {
        let (mut targets, mut installed) = (candidates.targets(), self.netlink.installed_paths().await?);
        let mut links = Vec::from_iter(links.iter().map(|link| link.index));
        if let Some(encryption) = &self.encryption {
            targets.extend(encryption.targets());
            installed.extend(self.netlink.encrypted_paths().await?);
            links.extend(encryption.link);
        }
        Ok(self.prober.retarget(&targets, &installed, links.into_iter()))
    }

    /// Also sets the MTU of new pods in `desired`.
    fn write_conf(&self, desired: &mut Desired, link: u32) -> Result<()> {
        let encryption = self.encryption.as_ref().filter(|encryption| encryption.is_on());
        let mtu = PodMtu {
            wanted: encryption.map_or(desired.mtu, |encryption| encryption.mtu),
            configured: cni::configured_mtu(&self.flags.cni_conf_dir)
                .filter(|_| self.flags.backend == Backend::Auto || encryption.is_some()),
            link,
            has_pods: self.bridge.has_pods(),
            is_settled: self.prober.is_settled(),
        };
        desired.mtu = mtu.choose();
        let conf = match encryption.map(|encryption| encryption.link) {
            None => render::cni_conf(desired),
            Some(Some(_)) => cni::require_encryption(&render::cni_conf(desired))?,
            Some(None) => bail!("waiting for WireGuard"),
        };
        cni::update_conf(&self.flags.cni_conf_dir, &conf)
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
