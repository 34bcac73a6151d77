//! NetworkPolicy enforcement in nftables.
//!
//! Without any policy there is no table. Otherwise the table is an allow list, so a new pod is closed until its address is
//! known. `sandboxes` learns the address from the runtime, `compile` evaluates the policies, and `render` writes the rules.
//! The rules outlive this process; a marker file closes the network after a reboot until the policies are loaded.

mod budget;
mod compile;
mod dns;
mod peer;
mod render;
mod sandboxes;
mod watches;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Node, ObjectReference};
use keelson_base::health::Condition;
use keelson_client::{EventType, Informer, Recorder};
use keelson_hostnet::monitor::Monitor;
use keelson_hostnet::nft::{self, Family};
use kube::Client;
use nix::unistd::User;
use tokio::sync::Notify;

use crate::directory_watch::DirectoryWatch;
use crate::flags::Flags;
use crate::host::Host;
use crate::members::{Checker, Members};
use crate::table::Table;
use crate::wake::SLOW_PASS_INTERVAL;
use compile::ingress::Sources;
use compile::{Cluster, compile};
use watches::{State, Watches};

/// Exists in the CNI configuration directory while the cluster has policies.
const MARKER: &str = ".keelson-policy";
/// Holds the `passwd` file, which is replaced by renaming.
const ACCOUNTS_DIR: &str = "/etc";
const RETRY: Duration = Duration::from_secs(1);

/// Maintains the policy table of one node.
pub struct Enforcer<'a> {
    flags: &'a Flags,
    node: &'a str,
    /// The name or ID of the ingress proxy's user.
    ingress_user: &'a str,
    table: Table,
    results: DirectoryWatch,
    /// Whether the table should exist.
    is_active: bool,
    /// The namespaces whose policies exceed their limits.
    over_limit: BTreeSet<String>,
}

impl<'a> Enforcer<'a> {
    /// Keeps the rules of a previous run, or closes the pod network if they were lost. Needs no API server.
    pub async fn new(flags: &'a Flags, node: &'a str, ingress_user: &'a str) -> Result<Self> {
        if !flags.network_policy {
            remove(&flags.cni_conf_dir).await?;
        }
        let mut table = Table::new(Family::Inet, render::TABLE, "forward");
        let is_active = table.adopt()? || flags.cni_conf_dir.join(MARKER).exists();
        let mut enforcer = Self {
            flags,
            node,
            ingress_user,
            table,
            results: DirectoryWatch::new(),
            is_active,
            over_limit: BTreeSet::new(),
        };
        enforcer.reconcile(&State::Unknown).await?;
        Ok(enforcer)
    }

    /// Follows the cluster's policies, and notifies `safe` once pods may start.
    pub async fn run(
        mut self,
        client: Client,
        nodes: &Informer<Node>,
        safe: &Notify,
        ready: &Condition,
    ) -> Result<()> {
        if !self.flags.network_policy {
            safe.notify_one();
            return Ok(());
        }
        let recorder = Recorder::new(client.clone(), "keelson-network", Some(self.node));
        let (rules, watches) = (Monitor::nftables()?, Watches::start(client, nodes));
        let checker = Checker {
            own: self.node,
            cluster_cidrs: &self.flags.cluster_cidr,
            host: &Host::default(),
        };
        let mut members = Members::default();
        loop {
            members = checker.check(&nodes.list(), &members);
            let state = watches.state(&members, &self.flags.cluster_cidr);
            let reported = self.over_limit.clone();
            let outcome = self.reconcile(&state).await;
            self.over_limit
                .difference(&reported)
                .for_each(|namespace| report_limit(&recorder, namespace));
            if let Err(error) = outcome {
                tracing::error!("cannot apply network policies; retrying: {error:#}");
                ready.fail(format!("cannot apply network policies: {error:#}"));
                tokio::time::sleep(RETRY).await;
                continue;
            }
            match state {
                State::Forbidden => ready
                    .fail("not allowed to read NetworkPolicies, Pods and Namespaces; run kubeadm upgrade"),
                _ => ready.pass(),
            }
            if self.is_active || !matches!(state, State::Unknown) {
                safe.notify_one();
            }
            drop(state);
            let slow_pass = tokio::time::Instant::now() + SLOW_PASS_INTERVAL;
            loop {
                tokio::select! {
                    () = watches.changed.notified() => break,
                    () = tokio::time::sleep_until(slow_pass) => break,
                    changed = self.results.changed() => break changed?,
                    () = rules.changed(), if self.is_active => if !self.table.is_intact() { break },
                }
            }
        }
    }

    async fn reconcile(&mut self, state: &State) -> Result<()> {
        match state {
            State::Ready(cluster) => self.enforce(cluster).await?,
            // The first policy has appeared. Running pods stay open while Pods are listed, but new ones must wait.
            State::Loading if !self.is_active => self.enforce(&Cluster::default()).await?,
            State::NoPolicies if self.is_active => {
                remove(&self.flags.cni_conf_dir).await?;
                self.is_active = self.table.adopt()?;
            }
            _ if self.is_active && !self.table.is_intact() => {
                tracing::warn!("blocking new pod connections until the network policies are loaded");
                self.table
                    .ensure(&render::table(
                        &compile(&Cluster::default(), &[], self.node),
                        None,
                    ))
                    .await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn enforce(&mut self, cluster: &Cluster) -> Result<()> {
        let state_dir = &self.flags.cni_state_dir;
        let followed = self.results.follow(&state_dir.join("results"));
        let pod_ranges = cluster.pod_ranges.get(self.node).map_or(&[][..], Vec::as_slice);
        let rules = compile(cluster, &sandboxes::read(state_dir, pod_ranges), self.node);
        let transaction = render::table(&rules, self.ingress_uid(&rules.sources));
        self.table.ensure(&transaction).await?;
        (self.is_active, self.over_limit) = (true, rules.over_limit);
        if let Err(error) = followed {
            tracing::warn!("traffic of new pods is blocked until their status has an address: {error:#}");
        }
        let dir = &self.flags.cni_conf_dir;
        let marker = dir.join(MARKER);
        if !marker.exists() {
            let written = std::fs::write(&marker, "").and_then(|()| std::fs::File::open(dir)?.sync_all());
            written.with_context(|| format!("cannot write {}", marker.display()))?;
        }
        Ok(())
    }

    /// The ingress's user, if a policy needs its identity and this host has it.
    fn ingress_uid(&self, sources: &Sources) -> Option<u32> {
        if sources.translated.is_empty() || sources.addresses.is_empty() {
            return None;
        }
        user_id(self.ingress_user).or_else(|| {
            // The user is created when the add-on reaches this node.
            if let Err(error) = self.results.follow(Path::new(ACCOUNTS_DIR)) {
                tracing::warn!("cannot wait for the user of the ingress: {error:#}");
            }
            user_id(self.ingress_user)
        })
    }
}

fn user_id(user: &str) -> Option<u32> {
    let by_name = || Some(User::from_name(user).ok()??.uid.as_raw());
    user.parse().ok().or_else(by_name)
}

fn report_limit(recorder: &Recorder, namespace: &str) {
    let message = format!(
        "The NetworkPolicies of namespace {namespace} need more than {} rules or {} addresses on this node. \
         The rules that do not fit allow nothing",
        budget::RULES_MAX,
        budget::ADDRESSES_MAX
    );
    tracing::warn!("{message}");
    let object = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("Namespace".to_owned()),
        name: Some(namespace.to_owned()),
        ..ObjectReference::default()
    };
    recorder.event_on(object, EventType::Warning, "NetworkPolicyLimitExceeded", message);
}

/// Stops enforcing policies.
pub async fn remove(cni_conf_dir: &Path) -> Result<()> {
    if nft::has_table(Family::Inet, render::TABLE)? {
        nft::apply(&format!("delete table inet {}\n", render::TABLE)).await?;
    }
    let marker = cni_conf_dir.join(MARKER);
    if marker.exists() {
        std::fs::remove_file(&marker).with_context(|| format!("cannot remove {}", marker.display()))?;
    }
    Ok(())
}
