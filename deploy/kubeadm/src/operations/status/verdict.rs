//! The verdict: the health of every component, with cause and next step, as a function of what was observed.
//!
//! A direct probe overrides a report. A report counts only while it and its node's heartbeat are recent.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::conditions::{self, condition};
use super::{Facts, Health, NodeStatus, PROBLEM_BYTES_MAX, Published, Status, advice, causes, local};
use crate::host::health::Disk;
use crate::io::output::short_duration;
use crate::io::text::{printable, word};
use crate::model::checks::State;
use crate::operations::backup::remote;
use crate::render::units;

/// Each lease, and the component that competes for it.
pub(super) const LEASES: [(&str, &str); 3] = [
    ("kube-controller-manager", "kube-controller-manager"),
    ("kube-scheduler", "kube-scheduler"),
    ("keelson-virtual-ip", units::AGENT),
];
const STORE: &str = "kube-store";
const API_SERVER: &str = "kube-apiserver";
/// Less free disk space than this earns a notice.
const HEADROOM_PERCENT_MIN: u8 = 10;
/// So does more of the quota than this. The history of one large rollout can take the rest within minutes.
const QUOTA_USED_PERCENT_MAX: u64 = 70;

/// A store member's answer to `kube-store status`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Member {
    pub endpoint: String,
    pub healthy: bool,
    pub is_leader: bool,
    pub is_learner: bool,
    /// Missing if the member did not respond.
    pub cluster_id: Option<String>,
    pub has_quorum: Option<bool>,
    pub db_size_in_use: u64,
    /// 0: no quota.
    pub db_size_quota: u64,
    pub errors: Vec<String>,
}

impl Member {
    pub(crate) fn quota_used_percent(&self) -> Option<u64> {
        self.db_size_in_use
            .saturating_mul(100)
            .checked_div(self.db_size_quota)
    }
}

/// The direct probes of one control node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ControlNode {
    pub api_error: Option<String>,
    pub member: Option<Member>,
}

/// The inputs of the verdict.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub now: Timestamp,
    /// This machine's name and fresh report.
    pub own: Option<(String, Published)>,
    /// Why the nodes could not be read.
    pub api_error: Option<String>,
    pub write_error: Option<String>,
    pub nodes: Vec<Node>,
    /// The kubelets' Leases, with the heartbeats of the agents.
    pub heartbeats: BTreeMap<String, Lease>,
    pub leaders: Vec<Lease>,
    pub control_nodes: BTreeMap<String, ControlNode>,
    pub external_members: Vec<Member>,
    pub unreachable_kubelets: BTreeMap<String, String>,
    /// Why the API server does not get through to a kubelet, by node.
    pub unreached_by_api: BTreeMap<String, String>,
    /// The advice about a node's undecided request for a serving certificate.
    pub pending_requests: BTreeMap<String, String>,
    /// The hash of the cluster's current settings.
    pub settings_hash: Option<String>,
    pub pod_range: Option<super::pod_range::PodRange>,
    pub workloads: super::workloads::Workloads,
    /// Whether the guard against a second cluster has found the cluster running on other machines.
    pub runs_elsewhere: bool,
}

impl Observations {
    pub(super) fn at(now: Timestamp) -> Self {
        Self {
            now,
            ..Self::default()
        }
    }

    /// Whether the cluster has a quorum somewhere, so that a member without one is only cut off.
    pub(super) fn has_quorum(&self) -> bool {
        let works = |node: &ControlNode| {
            let member = node.member.as_ref();
            node.api_error.is_none() || member.is_some_and(|member| member.has_quorum == Some(true))
        };
        self.runs_elsewhere
            || self.control_nodes.values().any(works)
            || (self.api_error.is_none() && self.write_error.is_none())
    }
}

/// What the output shows about a node besides its [`NodeStatus`].
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Details {
    #[serde(flatten)]
    pub facts: Facts,
    pub settings_are_current: Option<bool>,
    pub store: Option<Member>,
}

/// The state of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub nodes: Status,
    pub details: BTreeMap<String, Details>,
    /// The API is down, so readiness is unknown and most nodes are missing.
    pub partial: bool,
}

impl Verdict {
    pub(crate) fn of(seen: &Observations) -> Self {
        let mut verdict = Self {
            partial: seen.api_error.is_some(),
            ..Self::default()
        };
        for node in &seen.nodes {
            verdict.add_node(node, seen);
        }
        if let Some((name, own)) = &seen.own {
            verdict.add_own(name, own.clone(), seen);
        }
        for node in &seen.nodes {
            verdict.apply_conditions(node, seen);
        }
        verdict.apply_probes(&seen.control_nodes, seen.write_error.as_deref());
        verdict.apply_leaders(seen);
        verdict.apply_pod_range(seen);
        verdict.apply_workloads(seen);
        verdict.apply_checks();
        if seen.has_quorum() {
            verdict.withdraw_quorum_advice();
        }
        for (name, node) in &mut verdict.nodes {
            let details = verdict.details.entry(name.clone()).or_default();
            apply_details(node, details, seen);
            explain_the_rest(node);
        }
        verdict
    }

    pub(crate) fn is_healthy(&self) -> bool {
        !self.nodes.is_empty() && self.nodes.values().all(NodeStatus::is_healthy)
    }

    /// Whether a check has no result yet.
    pub(crate) fn is_pending(&self) -> bool {
        let mut checks = self
            .details
            .values()
            .flat_map(|details| details.facts.checks.values());
        checks.any(|check| check.state == State::Pending)
    }

    /// A node that knows only its own member gives that advice too, in its report.
    fn withdraw_quorum_advice(&mut self) {
        for node in self.nodes.values_mut() {
            for problem in node.report.problems.values_mut() {
                *problem = problem.replace(advice::QUORUM, advice::CUT_OFF);
            }
        }
    }

    /// Makes a problem of each failed check, unless the row of a silent node explains it.
    fn apply_checks(&mut self) {
        let is_silent = |nodes: &Status, name: &str| {
            nodes
                .get(name)
                .is_some_and(|node| node.report.components.get(units::AGENT) == Some(&Health::Unknown))
        };
        for (name, details) in &mut self.details {
            if is_silent(&self.nodes, name) {
                details.facts.checks.clear();
            }
            for (kind, check) in &mut details.facts.checks {
                if !check.peers.is_empty() && check.peers.iter().all(|peer| is_silent(&self.nodes, peer)) {
                    check.state = State::NotMeasured;
                    check.detail = format!("no report from {}", check.peers.join(", "));
                } else if check.state == State::Failed {
                    let report = &mut self.nodes.entry(name.clone()).or_default().report;
                    report
                        .problems
                        .insert(format!("check/{kind}"), check.detail.clone());
                }
            }
        }
    }

    fn add_node(&mut self, node: &Node, seen: &Observations) {
        let name = node.name_any();
        let mut status = NodeStatus::of(node, seen.heartbeats.get(&name), seen.now);
        let components = &mut status.report.components;
        for unit in ["kubelet", units::AGENT] {
            components.entry(unit.to_owned()).or_insert(Health::Unknown);
        }
        let silent = condition(node, "Ready").is_none_or(|(status, _)| status == "Unknown");
        let cause = match seen
            .heartbeats
            .get(&name)
            .and_then(|lease| overdue(lease, seen.now))
        {
            Some(age) => Some(format!("no heartbeat for {}", short_duration(age))),
            None => silent.then(|| "no heartbeat".to_owned()),
        };
        let mut facts = Published::of(node).unwrap_or_default().facts;
        if cause.is_some() || components[units::AGENT] == Health::Unknown {
            // Only the settings stay as they were while nobody reports.
            facts = Facts {
                settings_hash: facts.settings_hash,
                local_settings: facts.local_settings,
                ..Facts::default()
            };
            status.report.problems.clear();
        }
        if let Some(cause) = cause {
            status.ready = false;
            for unit in Vec::from_iter(status.report.components.keys().cloned()) {
                let step = "start the machine, or run 'kubeadm status' on it";
                status
                    .report
                    .fail(&unit, Health::Unknown, format!("{cause}; {step}"));
            }
        }
        self.nodes.insert(name.clone(), status);
        self.details.insert(
            name,
            Details {
                facts,
                ..Details::default()
            },
        );
    }

    /// Replaces this machine's report, keeping what only its agent knows: its checks and the failures of its tasks.
    fn add_own(&mut self, name: &str, own: Published, seen: &Observations) {
        let Published {
            mut report,
            mut facts,
        } = own.sanitized();
        let reported = self.details.remove(name).unwrap_or_default().facts;
        facts.checks = reported.checks.into_iter().chain(facts.checks).collect();
        facts.probe_addresses = reported.probe_addresses;
        facts.advisories = reported.advisories;
        let registered = self.nodes.contains_key(name);
        let node = self.nodes.entry(name.to_owned()).or_default();
        for (task, problem) in std::mem::take(&mut node.report.problems) {
            let was_probed = node
                .report
                .components
                .get(&task)
                .is_some_and(|health| *health != Health::Healthy);
            if !was_probed && !["address", "certificates", remote::ROW].contains(&task.as_str()) {
                report.problems.entry(task).or_insert(problem);
            }
        }
        let problem = match &seen.api_error {
            Some(error) => Some((
                "API",
                format!("cannot be read: {error}; fix the other rows first"),
            )),
            None if !registered && facts.orders.as_ref().is_some_and(|own| own.history.running) => Some((
                "Node",
                "not registered; wait for the rollout, which undoes a change that fails".to_owned(),
            )),
            None if !registered => Some(("Node", "not registered; restart the kubelet".to_owned())),
            None => None,
        };
        report
            .problems
            .extend(problem.map(|(row, text)| (row.to_owned(), text)));
        for member in seen.external_members.iter().filter(|member| !member.healthy) {
            let problem = format!("{}; repair the external etcd", member.errors.join(", "));
            report
                .problems
                .insert(word(&format!("etcd:{}", member.endpoint)), problem);
        }
        node.report = report;
        self.details.insert(
            name.to_owned(),
            Details {
                facts,
                ..Details::default()
            },
        );
    }

    fn apply_conditions(&mut self, node: &Node, seen: &Observations) {
        let name = node.name_any();
        let NodeStatus { report, ready, .. } = self.nodes.entry(name.clone()).or_default();
        if report.components.get("kubelet") != Some(&Health::Healthy) {
            return;
        }
        if let Some(error) = seen.unreachable_kubelets.get(&name) {
            let step = "check the machine, its firewall and its address ('kubeadm repair address')";
            report.fail("kubelet", Health::Unhealthy, format!("{error}; {step}"));
            if seen.own.as_ref().is_none_or(|(own, _)| *own != name) {
                for unit in Vec::from_iter(
                    report
                        .components
                        .keys()
                        .filter(|unit| *unit != "kubelet")
                        .cloned(),
                ) {
                    report.fail(
                        &unit,
                        Health::Unknown,
                        "the node is unreachable; see its kubelet row".to_owned(),
                    );
                }
            }
        } else if !*ready {
            let cause = match condition(node, "Ready") {
                Some(("False", message)) => printable(message, PROBLEM_BYTES_MAX / 2),
                _ => "no heartbeat".to_owned(),
            };
            let problem = format!("the node is not ready: {cause}; {}", advice::log("kubelet"));
            report.fail("kubelet", Health::Unhealthy, problem);
        }
        report.problems.extend(conditions::problems(node));
        let request = seen.pending_requests.get(&name);
        if let Some(error) = seen.unreached_by_api.get(&name) {
            let step = request.map_or(
                "check the settings of the kubelet and the API server",
                String::as_str,
            );
            report
                .problems
                .entry("kubelet".to_owned())
                .or_insert_with(|| format!("{error}; {step}"));
        } else if let Some(request) = request {
            let notices = &mut self.details.entry(name).or_default().facts.notices;
            notices.insert("kubelet".to_owned(), request.clone());
        }
    }

    pub(super) fn apply_probes(&mut self, probes: &BTreeMap<String, ControlNode>, write_error: Option<&str>) {
        let members: Vec<&Member> = probes.values().filter_map(|node| node.member.as_ref()).collect();
        let write_problem = write_error.map(|error| {
            let step = advice::for_store(error).map_or_else(|| advice::log(API_SERVER), str::to_owned);
            format!("writes fail: {error}; {step}")
        });
        for (name, probe) in probes {
            let node = self.nodes.entry(name.clone()).or_default();
            let store = probe
                .member
                .as_ref()
                .map(|member| store_problem(member, &members));
            let step = match store {
                Some(Some(_)) => "fix kube-store first".to_owned(),
                _ => advice::log(API_SERVER),
            };
            let problem = probe.api_error.as_ref().map(|error| format!("{error}; {step}"));
            let problem = local_cause(node, API_SERVER, problem.is_some()).or(problem);
            node.probed(API_SERVER, problem.or_else(|| write_problem.clone()));
            if let (Some(member), Some(problem)) = (&probe.member, store) {
                node.leads
                    .extend((member.is_leader && member.has_quorum != Some(false)).then_some(STORE));
                let is_silent = problem.is_some() && member.cluster_id.is_none();
                node.probed(STORE, local_cause(node, STORE, is_silent).or(problem));
                self.details.entry(name.clone()).or_default().store = Some(member.clone());
            }
        }
    }

    fn apply_leaders(&mut self, seen: &Observations) {
        for (name, component) in LEASES {
            let mut current = seen
                .leaders
                .iter()
                .filter(|lease| overdue(lease, seen.now).is_none());
            let lease = current.find(|lease| lease.name_any() == name);
            let Some(holder) = lease.and_then(|lease| lease.spec.as_ref()?.holder_identity.as_ref()) else {
                continue;
            };
            let holder = holder.to_lowercase();
            // A worker can claim any host name, but cannot give itself this label.
            let leader = seen
                .nodes
                .iter()
                .filter(|node| {
                    holder.starts_with(&format!("{}_", self.nodes[&node.name_any()].report.hostname))
                })
                .max_by_key(|node| {
                    node.labels()
                        .contains_key("node-role.kubernetes.io/control-plane")
                });
            if let Some(leader) = leader {
                self.nodes
                    .entry(leader.name_any())
                    .or_default()
                    .leads
                    .push(component);
            }
        }
    }
}

/// What a node knows about its unit beyond a probe's result: a lost file, or why the unit does not start.
fn local_cause(node: &NodeStatus, unit: &str, probe_failed: bool) -> Option<String> {
    let problem = node.report.problems.get(unit)?;
    let is_down = probe_failed && node.report.components.get(unit) == Some(&Health::Down);
    let says_more = is_down && !problem.starts_with(causes::NOT_RUNNING);
    (says_more || problem.starts_with(causes::LOST_UNIT)).then(|| problem.clone())
}

/// The age of a Lease that was not renewed in time. The API server's time stamp covers a holder whose clock is slow.
fn overdue(lease: &Lease, now: Timestamp) -> Option<SignedDuration> {
    let spec = lease.spec.as_ref()?;
    let written = lease
        .managed_fields()
        .iter()
        .filter(|entry| {
            let fields = entry.fields_v1.as_ref();
            fields.is_some_and(|fields| fields.0["f:spec"].get("f:renewTime").is_some())
        })
        .filter_map(|entry| Some(entry.time.as_ref()?.0));
    let renewed = written.chain(spec.renew_time.as_ref().map(|time| time.0)).max()?;
    let age = now.duration_since(renewed);
    (age.as_secs() > spec.lease_duration_seconds.unwrap_or(0).clamp(40, 600).into()).then_some(age)
}

/// Why a member is not healthy, given all members.
fn store_problem(member: &Member, all: &[&Member]) -> Option<String> {
    let errors = member.errors.join(", ");
    let Some(id) = &member.cluster_id else {
        let step = format!("start the machine, or {}", advice::log(STORE));
        return (!member.healthy)
            .then(|| format!("{errors}; {}", advice::for_store(&errors).unwrap_or(&step)));
    };
    let ids = || all.iter().filter_map(|other| other.cluster_id.as_ref());
    let count = |id: &String| ids().filter(|other| *other == id).count();
    if let Some(other) = ids().find(|other| *other != id && count(other) >= count(id)) {
        let step = if count(other) > count(id) {
            advice::MEMBER
        } else {
            "run 'kubeadm repair member --from ADDRESS_OF_A_GOOD_NODE' on the node that lost its data"
        };
        return Some(format!(
            "it belongs to cluster {id}, other members to {other}; {step}"
        ));
    }
    // For a member that does not report its quorum, those that this node cannot reach count as lost.
    let voters = all.iter().filter(|other| !other.is_learner);
    let responding = voters
        .clone()
        .filter(|other| other.cluster_id.as_ref() == Some(id))
        .count();
    if member.has_quorum == Some(false) || (member.has_quorum.is_none() && responding * 2 <= voters.count()) {
        let total = all.len();
        return Some(format!(
            "no quorum, {responding} of {total} members respond; {}",
            advice::QUORUM
        ));
    }
    if !member.healthy {
        let step = advice::for_store(&errors).map_or_else(|| advice::log(STORE), str::to_owned);
        return Some(format!("{errors}; {step}"));
    }
    member.is_learner.then(|| {
        "it is still a learner; run the interrupted 'kubeadm join' or 'kubeadm repair member' on \
         that node again"
            .to_owned()
    })
}

/// Judges disks, quota, certificates and settings.
fn apply_details(node: &mut NodeStatus, details: &mut Details, seen: &Observations) {
    let Facts {
        notices,
        node_disk,
        store_disk,
        settings_hash,
        local_settings,
        ..
    } = &mut details.facts;
    for (unit, disk) in [("kubelet", *node_disk), (STORE, *store_disk)] {
        match disk {
            Some(Disk { full: true, .. }) => {
                let problem = format!("its disk is full; {}", advice::DISK);
                node.report.fail(unit, Health::Unhealthy, problem);
            }
            Some(Disk { free_percent, .. }) if free_percent < HEADROOM_PERCENT_MIN => {
                notices.insert(
                    unit.to_owned(),
                    format!("{free_percent}% of its disk is free; {}", advice::DISK),
                );
            }
            _ => {}
        }
    }
    let used = details.store.as_ref().and_then(Member::quota_used_percent);
    if let Some(used) = used.filter(|used| *used > QUOTA_USED_PERCENT_MAX) {
        notices.insert(
            STORE.to_owned(),
            format!("{used}% of its quota is used; {}", advice::QUOTA),
        );
    }
    if local::has_expired_certificate(&node.report, seen.now) {
        let problem = format!("a certificate has expired; {}", advice::CERTIFICATES);
        node.report.problems.insert("certificates".to_owned(), problem);
    }
    let hashes = settings_hash.as_ref().zip(seen.settings_hash.as_ref());
    details.settings_are_current = hashes.map(|(own, wanted)| own == wanted);
    if let Some(notice) = advice::for_settings(details.settings_are_current, local_settings) {
        notices.entry(units::AGENT.to_owned()).or_insert(notice);
    }
}

/// Afterwards, a component is healthy if and only if it has no problem, and every text is safe to print.
fn explain_the_rest(node: &mut NodeStatus) {
    let report = &mut node.report;
    for (unit, health) in &mut report.components {
        let problem = match health {
            Health::Healthy if report.problems.contains_key(unit) => {
                *health = Health::Unhealthy;
                continue;
            }
            Health::Healthy => continue,
            Health::Unknown => format!("the node's agent does not report; {}", advice::log(units::AGENT)),
            Health::Down => format!("not running; {}", advice::log(unit)),
            Health::Unhealthy => format!("its health check fails; {}", advice::log(unit)),
        };
        report.problems.entry(unit.clone()).or_insert(problem);
    }
    for problem in report.problems.values_mut() {
        *problem = printable(problem, 2 * PROBLEM_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests;
