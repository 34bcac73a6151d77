//! The sync loop: applies API changes to the kernel, and restores rules that another program removed. A slow pass
//! repairs what has failed, or has changed on the host without an event.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jiff::Timestamp;
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_client::Recorder;
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::{self, Sentinel};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::at_node::Served;
use crate::conntrack::{self, Backlog, SharedFrontends, shared_frontends};
use crate::flags::Flags;
use crate::health::{Checked, Health, ServiceServers};
use crate::kernel::{self, Sysctl};
use crate::limits::RETRY;
use crate::metrics::Metrics;
use crate::model::{Entry, Family, NodeInfo, ServiceName};
use crate::node_balancer::NodeBalancer;
use crate::node_ports::NodePorts;
use crate::omitted::Omitted;
use crate::own_node::{NodeChanged, next_node};
use crate::render::{Dialect, TABLE};
use crate::reports::Reports;
use crate::service_rules::Context;
use crate::slow_pass::Schedule;
use crate::table::Table;
use crate::watches::{KINDS, Message};

/// The state of the loop.
pub struct Proxy {
    node_ports: NodePorts,
    node_port_ips: Vec<IpAddr>,
    balancer: NodeBalancer,
    /// The UDP ports at the node's addresses, as of the last successful sync.
    at_node: SharedFrontends,
    context: Context,
    /// `detectLocalMode: NodeCIDR`.
    uses_node_cidrs: bool,
    tables: Vec<(Table, Sentinel)>,
    /// The IPv6 table, until a Service needs it.
    v6: Option<(Table, Sentinel)>,
    model: BTreeMap<ServiceName, Entry>,
    /// Services that changed since the last successful sync, with their state at that time.
    changed: BTreeMap<ServiceName, Entry>,
    /// As of the last successful sync.
    omitted: Arc<Omitted>,
    /// Services with a slice that was cut since the last successful sync.
    cut: BTreeSet<ServiceName>,
    /// For Events.
    uids: BTreeMap<ServiceName, String>,
    unchecked: Backlog,
    /// The next successful sync checks the flows of all Services.
    checks_all_flows: bool,
    /// Set again by the slow pass, also because the first rules may have made the kernel load conntrack.
    sysctls: Vec<Sysctl>,
    unsynced: usize,
    servers: ServiceServers,
    health: Health,
    metrics: Metrics,
}

impl Proxy {
    /// A proxy without Services.
    pub fn new(
        flags: &Flags,
        name: String,
        health: Health,
        registry: &Registry,
        shutdown: Shutdown,
    ) -> Result<Self> {
        // Until its Node is seen, which may have been deleted.
        health.set_eligible(false);
        let table = |family, nft_family| {
            let dialect = Dialect {
                family,
                masquerade_bit: flags.masquerade_bit,
            };
            (Table::new(dialect), Sentinel::new(nft_family, TABLE, "services"))
        };
        Ok(Self {
            node_ports: NodePorts::new(flags)?,
            node_port_ips: Vec::new(),
            balancer: NodeBalancer::new(NodePorts::all_by_default(flags)?, flags.kubeconfig.as_deref()),
            at_node: SharedFrontends::new(),
            context: Context {
                node: NodeInfo {
                    name,
                    eligible: true,
                    ..NodeInfo::default()
                },
                cluster_cidrs: flags.cluster_cidr.clone(),
                masquerade_all: flags.masquerade_all,
            },
            uses_node_cidrs: flags.detect_local_mode == "NodeCIDR",
            tables: vec![table(Family::V4, nft::Family::Ip)],
            v6: Some(table(Family::V6, nft::Family::Ip6)),
            model: BTreeMap::new(),
            changed: BTreeMap::new(),
            omitted: Arc::default(),
            cut: BTreeSet::new(),
            uids: BTreeMap::new(),
            unchecked: Backlog::default(),
            checks_all_flows: false,
            sysctls: kernel::sysctls(flags)?,
            unsynced: KINDS,
            servers: ServiceServers::new(health.clone(), shutdown),
            health,
            metrics: Metrics::new(registry, Timestamp::now()),
        })
    }

    /// Syncs after every change, at most once per `pause`. Lost rules wait for at most `RETRY`.
    pub(crate) async fn run(
        mut self,
        mut receiver: mpsc::Receiver<Vec<Message>>,
        pause: Duration,
        recorder: Recorder,
    ) -> Result<()> {
        let (rules, addresses) = (Monitor::nftables()?, Monitor::addresses()?);
        while self.unsynced > 0 {
            let Some(batch) = receiver.recv().await else {
                return Ok(());
            };
            self.take_in_all(batch)?;
        }
        let (mut is_due, mut earliest, mut flows_retry) = (true, Instant::now(), Instant::now());
        let mut reports = Reports::new(recorder, self.context.node.name.clone());
        let mut slow_pass = Schedule::new(Instant::now());
        loop {
            tokio::select! {
                Some(batch) = receiver.recv() => {
                    self.take_in_all(batch)?;
                    is_due = true;
                }
                () = addresses.changed(), if self.follows_interfaces() => is_due = true,
                () = sleep_until(self.balancer.scan_due), if self.balancer.is_used() => {
                    is_due |= self.balancer.scan(&mut reports);
                }
                () = rules.changed() => {
                    slow_pass.rules_changed();
                    if self.has_lost_rules(&reports) {
                        (is_due, earliest) = (true, earliest.min(Instant::now() + RETRY));
                    }
                }
                () = sleep_until(slow_pass.due) => is_due |= self.slow_pass(&mut slow_pass, &mut reports).await,
                () = sleep_until(flows_retry), if !is_due && self.unchecked.has_failed() => is_due = true,
                () = sleep_until(earliest), if is_due => {
                    while let Ok(batch) = receiver.try_recv() {
                        self.take_in_all(batch)?;
                    }
                    earliest = Instant::now() + pause;
                    match self.sync(&mut reports).await {
                        Ok(()) => {
                            is_due = !self.unchecked.frontends.is_empty() && !self.unchecked.has_failed();
                            flows_retry = Instant::now() + RETRY;
                        }
                        Err(error) => {
                            self.metrics.failures.inc();
                            tracing::error!("cannot sync the rules; retrying: {error:#}");
                            reports.failure("FailedToSyncServiceRules", &error.context("cannot sync the rules"));
                            earliest = Instant::now() + RETRY;
                        }
                    }
                }
            }
        }
    }

    fn follows_interfaces(&self) -> bool {
        self.node_ports.follows_interfaces() || self.balancer.is_used()
    }

    fn take_in_all(&mut self, batch: Vec<Message>) -> Result<(), NodeChanged> {
        batch.into_iter().try_for_each(|message| self.take_in(message))
    }

    fn take_in(&mut self, message: Message) -> Result<(), NodeChanged> {
        self.health.behind();
        match message {
            Message::Synced => self.unsynced = self.unsynced.saturating_sub(1),
            Message::Node(node) => {
                let node = next_node(&self.context.node, node)?;
                self.health.set_eligible(node.eligible);
                if self.uses_node_cidrs {
                    self.context.cluster_cidrs.clone_from(&node.pod_cidrs);
                }
                // Eligibility is for the health check only, and changes no rule.
                self.context.node = NodeInfo {
                    eligible: true,
                    ..node
                };
            }
            Message::Service(name, uid, info, granted) => {
                self.balancer.grant(&name, granted);
                match uid.filter(|_| info.is_some()) {
                    Some(uid) => self.uids.insert(name.clone(), uid),
                    None => self.uids.remove(&name),
                };
                self.change(name, |entry| entry.info = info);
            }
            Message::Slice(update, trigger) => {
                self.metrics.slice_changed(&update.service, &update.name, trigger);
                self.cut.extend(update.is_cut.then(|| update.service.clone()));
                self.change(update.service, |entry| {
                    match update.slice {
                        Some(slice) => entry.slices.insert(update.name, slice),
                        None => entry.slices.remove(&update.name),
                    };
                });
            }
        }
        Ok(())
    }

    fn change(&mut self, name: ServiceName, how: impl FnOnce(&mut Entry)) {
        let entry = self.model.entry(name.clone()).or_default();
        self.changed.entry(name.clone()).or_insert_with(|| entry.clone());
        how(entry);
        if entry.info.is_none() && entry.slices.is_empty() {
            self.model.remove(&name);
        }
    }

    async fn sync(&mut self, reports: &mut Reports) -> Result<()> {
        let began = Instant::now();
        let addresses = self.node_ports.fetch(&self.context.node)?;
        let omitted = Arc::new(Omitted::of(&self.model));
        let served = self
            .balancer
            .update(&self.model, &self.uids, &self.context, reports)
            .await?;
        self.write_rules(&omitted, &addresses, &served).await?;
        self.note_flows_at_node(&served);
        for name in omitted.differences(&self.omitted) {
            if let Some(entry) = self.model.get(name) {
                self.changed.entry(name.clone()).or_insert_with(|| entry.clone());
            }
        }
        for (name, old) in std::mem::take(&mut self.changed) {
            let new = self
                .model
                .get(&name)
                .map(|entry| shared_frontends(&omitted.apply(&name, entry), &addresses));
            let old = shared_frontends(&self.omitted.apply(&name, &old), &self.node_port_ips);
            self.unchecked
                .frontends
                .extend(conntrack::changed_among(&old, &new.unwrap_or_default()));
        }
        for (name, ip) in omitted.denied.beyond(&self.omitted.denied) {
            reports.denied(name, self.uids.get(name), ip);
        }
        for (name, size) in omitted.reduced.beyond(&self.omitted.reduced) {
            reports.reduced(name, self.uids.get(name), size);
        }
        for name in std::mem::take(&mut self.cut) {
            if let Some(uid) = self.uids.get(&name) {
                reports.cut(&name, uid);
            }
        }
        if std::mem::take(&mut self.checks_all_flows) || addresses != self.node_port_ips {
            let entries = self.model.iter().map(|(name, entry)| omitted.apply(name, entry));
            self.unchecked
                .frontends
                .extend(entries.flat_map(|entry| shared_frontends(&entry, &addresses)));
        }
        self.omitted = omitted;
        self.node_port_ips = addresses;
        // This follows the rules, or the next packet would recreate a stale entry.
        self.clear_stale_flows(reports).await;
        let checked = self
            .model
            .iter()
            .filter_map(|(name, entry)| Checked::new(entry).map(|checked| (name.clone(), checked)));
        self.servers.want(checked.collect());
        self.open_ports(reports).await;
        self.health.updated();
        let families = self.tables.iter().map(|(table, _)| table.family());
        self.metrics.synced(families, began.elapsed(), Timestamp::now());
        Ok(())
    }

    fn note_flows_at_node(&mut self, served: &Served) {
        let new = served.frontends(&self.model);
        self.unchecked
            .frontends
            .extend(conntrack::changed_among(&self.at_node, &new));
        if self.checks_all_flows {
            self.unchecked.frontends.extend(new.clone());
        }
        self.at_node = new;
    }

    async fn clear_stale_flows(&mut self, reports: &mut Reports) {
        let mut left = self.unchecked.frontends.clone();
        match kernel::clear_stale_flows_among(&mut left).await {
            Ok(()) => self.unchecked.succeeded(left),
            Err(error) => {
                reports.failure(
                    "FailedToDeleteConntrackEntries",
                    &error.context("cannot delete stale UDP conntrack entries"),
                );
                self.unchecked.failed();
            }
        }
    }

    async fn open_ports(&mut self, reports: &mut Reports) {
        for (name, error) in self.servers.reconcile().await {
            reports.closed_port(&name, self.uids.get(&name), &error);
        }
    }

    /// Whether a table was deleted, flushed or replaced. It is then rebuilt by the next sync.
    fn has_lost_rules(&mut self, reports: &Reports) -> bool {
        let mut has_lost = false;
        for (table, sentinel) in &mut self.tables {
            if table.is_known() && !sentinel.is_intact() {
                table.failed();
                has_lost = true;
            }
        }
        if has_lost {
            tracing::warn!("the nftables rules are missing or were replaced; restoring them");
            reports.restoring_rules();
            self.health.behind();
        }
        has_lost
    }

    /// Makes no API request unless something is wrong. Returns whether a sync has to follow.
    async fn slow_pass(&mut self, schedule: &mut Schedule, reports: &mut Reports) -> bool {
        self.open_ports(reports).await;
        if let Err(error) = kernel::try_set(&self.sysctls) {
            // The kernel refuses some of them in a container, where that is no fault of the node.
            reports.log("sysctl", &error);
        }
        self.checks_all_flows |= std::mem::take(&mut self.unchecked.has_dropped);
        let began = Instant::now();
        if schedule.wants_listing(began) {
            let compared = self.compare_tables(reports).await;
            schedule.listed(began, Instant::now(), compared.is_ok());
            if let Err(error) = compared {
                reports.log("listing", &error);
            }
        }
        schedule.passed(Instant::now());
        self.checks_all_flows || self.tables.iter().any(|(table, _)| !table.is_known())
    }

    /// Has the next sync rebuild each table in which another program has deleted or added rules or elements.
    async fn compare_tables(&mut self, reports: &Reports) -> Result<()> {
        for (table, sentinel) in self.tables.iter_mut().filter(|(table, _)| table.is_known()) {
            let found = kernel::census(table.family()).await;
            // `has_lost_rules` deals with a table that is gone.
            if sentinel.is_intact()
                && let Some(difference) = table
                    .census()
                    .difference(&found.context("cannot check the rules")?)
            {
                tracing::warn!("the slow pass found work: {difference}; restoring the nftables rules");
                reports.restoring_rules();
                self.health.behind();
                table.failed();
            }
        }
        Ok(())
    }

    /// Each family has a transaction of its own, so that a kernel that refuses one still gets the other.
    async fn write_rules(
        &mut self,
        omitted: &Arc<Omitted>,
        addresses: &[IpAddr],
        served: &Served,
    ) -> Result<()> {
        let names: BTreeSet<ServiceName> = self.changed.keys().cloned().collect();
        let mut services = names
            .iter()
            .filter_map(|name| self.model.get(name)?.info.as_ref());
        if services.any(|info| info.cluster_ips.iter().any(IpAddr::is_ipv6)) {
            self.tables.extend(self.v6.take());
        }
        let mut outcome = Ok(());
        for (table, sentinel) in &mut self.tables {
            let is_rebuilt = !table.is_known() || !sentinel.is_intact();
            if is_rebuilt {
                table.failed();
                self.checks_all_flows = true;
            }
            table.serve_at_node(served);
            let text = table.update_without(omitted.clone(), &self.model, &names, &self.context, addresses);
            let write = async {
                if !text.is_empty() {
                    kernel::nft(&text).await?;
                }
                if is_rebuilt {
                    sentinel.record()?;
                }
                anyhow::Ok(())
            };
            outcome = outcome.and(write.await.inspect_err(|_| table.failed()));
        }
        outcome
    }
}
