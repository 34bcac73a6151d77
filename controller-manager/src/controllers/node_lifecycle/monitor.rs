//! What this process has seen of the nodes, and the plan for each. Pure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Event;
use keelson_controller::Plan;
use keelson_rules::taints;

use super::zones::{Rates, Zones};
use super::{health, writes};
use crate::clock::{Now, time_left};
use crate::pod_cache::CachedPod;
use crate::triggers;

/// The interval at which an unready node is planned without a cause. A dead node has no events of its own.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
/// The outages of the control plane that are excused for a node without a heartbeat between them. Those within one
/// grace period count as one. The limit lets a control plane that keeps failing still find a dead node.
const EXCUSED_OUTAGES_MAX: u8 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub grace: Duration,
    /// The grace period of a node that has never posted its status.
    pub startup_grace: Duration,
    /// How long a node is unready before it may be tainted NoExecute. Nodes that fail together are thus counted
    /// together, as in one of upstream's periodic passes.
    pub taint_delay: Duration,
    pub rates: Rates,
}

/// A node's last heartbeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heartbeat {
    pub at: Instant,
    /// The `at` after which the API server has confirmed that no renewal came.
    pub confirmed_last: Option<Instant>,
    /// The Lease's `renewTime` at the last check.
    pub checked_renewal: Option<Timestamp>,
    /// The outages since the node last sent one. Each has moved `at` to its end.
    pub outages: u8,
}

impl Heartbeat {
    pub(super) fn new(at: Instant) -> Self {
        Self {
            at,
            confirmed_last: None,
            checked_renewal: None,
            outages: 0,
        }
    }

    pub(super) fn renew(&mut self, now: Instant) {
        (self.at, self.outages) = (now, 0);
    }

    pub(super) fn is_confirmed_last(&self) -> bool {
        self.confirmed_last == Some(self.at)
    }

    /// The time until the node counts as silent.
    fn time_left(&self, node: &Node, settings: &Settings, now: Instant) -> Duration {
        let grace = match health::has_posted(node) {
            true => settings.grace,
            false => settings.startup_grace,
        };
        time_left(grace, self.at, now)
    }
}

struct Record {
    heartbeat: Heartbeat,
    /// Since when the Ready condition has been False or Unknown.
    unready_since: Option<Instant>,
    /// The node has had its NoExecute taint since it was first seen. Such a taint may be of any age and has passed
    /// no rate limit here, so it is removed first.
    has_inherited_taint: bool,
    /// The node reported Ready=False when it was last planned.
    was_not_ready: bool,
}

pub(super) struct Monitor {
    settings: Settings,
    /// One entry for each node.
    records: HashMap<String, Record>,
    zones: Zones,
    /// The count at the end of the last outage.
    unanswered_watches: u64,
    is_check_unanswered: bool,
    /// The end of the last outage that counted towards [`EXCUSED_OUTAGES_MAX`].
    counted_outage: Option<Instant>,
}

fn name_of(node: &Node) -> &str {
    node.metadata.name.as_deref().unwrap_or_default()
}

fn is_tainted(node: &Node) -> bool {
    taints::of_node(node).iter().any(health::is_readiness_taint)
}

impl Monitor {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            records: HashMap::new(),
            zones: Zones::default(),
            unanswered_watches: 0,
            is_check_unanswered: false,
            counted_outage: None,
        }
    }

    pub(super) fn observe(&mut self, event: &Event<Node>, now: Instant) {
        let (before, after) = triggers::before_and_after(event);
        before.into_iter().for_each(|node| self.zones.count(node, -1));
        let Some(node) = after else {
            self.records.remove(name_of(event.object()));
            return;
        };
        self.zones.count(node, 1);
        let record = self.records.entry(name_of(node).to_owned()).or_insert(Record {
            heartbeat: Heartbeat::new(now),
            unready_since: None,
            has_inherited_taint: true,
            was_not_ready: false,
        });
        if before.is_some_and(|old| health::posted(old, node)) {
            record.heartbeat.renew(now);
        }
        record.has_inherited_taint &= is_tainted(node);
        record.unready_since = health::no_execute(node).map(|_| record.unready_since.unwrap_or(now));
    }

    pub(super) fn heartbeat(&mut self, node: &str) -> Option<&mut Heartbeat> {
        Some(&mut self.records.get_mut(node)?.heartbeat)
    }

    /// Notes that the API server has not answered a check of a Lease.
    pub(super) fn note_unanswered_check(&mut self) {
        self.is_check_unanswered = true;
    }

    /// Notes an answer of the API server, with the count of the Lease watch's unanswered requests. An answer after an
    /// unanswered request ends an outage, in which nodes could not renew either, so their grace periods start again.
    pub(super) fn note_answer(&mut self, unanswered_watches: u64, now: Instant) {
        if !std::mem::take(&mut self.is_check_unanswered) && unanswered_watches <= self.unanswered_watches {
            return;
        }
        self.unanswered_watches = unanswered_watches;
        let counts = self
            .counted_outage
            .is_none_or(|last| time_left(self.settings.grace, last, now).is_zero());
        if counts {
            self.counted_outage = Some(now);
        }
        for Record { heartbeat, .. } in self.records.values_mut() {
            heartbeat.outages = heartbeat.outages.saturating_add(counts.into());
            if heartbeat.outages <= EXCUSED_OUTAGES_MAX {
                heartbeat.at = now;
            }
        }
    }

    pub(super) fn is_all_down(&self) -> bool {
        self.zones.is_all_down()
    }

    /// Updates the state of the zones. Returns the nodes that a change of it affects, the longest unready first.
    pub(super) fn refresh(&mut self, now: Instant) -> Vec<String> {
        let was_all_down = self.zones.is_all_down();
        if !self.zones.refresh(&self.settings.rates, now) {
            return Vec::new();
        }
        let mut unready = Vec::new();
        for (name, record) in &mut self.records {
            unready.extend(record.unready_since.map(|since| (since, name.clone())));
            // The outage that has just ended may have silenced the other nodes too, so their timers start again.
            if was_all_down && !self.zones.is_all_down() {
                record.heartbeat.at = now;
                record.unready_since = record.unready_since.map(|_| now);
            }
        }
        unready.sort();
        unready.into_iter().map(|(_, name)| name).collect()
    }

    /// Whether the node is about to be marked Unknown, and its Lease has yet to be read.
    pub(super) fn needs_lease_check(&self, node: &Node, now: Now) -> bool {
        self.records.get(name_of(node)).is_some_and(|record| {
            record
                .heartbeat
                .time_left(node, &self.settings, now.monotonic)
                .is_zero()
                && !record.heartbeat.is_confirmed_last()
                && health::with_unknown_conditions(node, now.wall).is_some()
        })
    }

    /// The plan for a node and the pods that are bound to it. `has_failed` says whether its last plan did.
    pub(super) fn plan(&mut self, node: &Node, pods: &[Arc<CachedPod>], has_failed: bool, now: Now) -> Plan {
        let mut plan = Plan::nothing();
        let Some(record) = self.records.get_mut(name_of(node)) else {
            return plan;
        };
        let left = record.heartbeat.time_left(node, &self.settings, now.monotonic);
        if !left.is_zero() {
            plan.again_after(left);
        } else if record.heartbeat.is_confirmed_last()
            && let Some(updated) = health::with_unknown_conditions(node, now.wall)
        {
            if health::ready(node) == "True" {
                plan.note(writes::not_ready_event(node));
            }
            plan.actions.push(writes::conditions(&updated));
            plan.actions.extend(writes::pods_not_ready(pods, now.wall));
            return plan;
        }
        // A running kubelet may mark its pods ready again, so they are marked only once.
        let is_not_ready = health::ready(node) == "False";
        let was_not_ready = std::mem::replace(&mut record.was_not_ready, is_not_ready);
        if health::ready(node) == "Unknown" || (is_not_ready && (!was_not_ready || has_failed)) {
            plan.actions.extend(writes::pods_not_ready(pods, now.wall));
        }
        let no_execute = self.no_execute(node, now.monotonic, &mut plan);
        // Written after the pods, whose endpoints lose traffic meanwhile, and also if one of them fails.
        plan.status = writes::taints_and_labels(node, no_execute, now.wall);
        plan
    }

    /// The key of the NoExecute taint that the node is to have now. The plan waits for one that is not yet allowed.
    fn no_execute(&mut self, node: &Node, now: Instant, plan: &mut Plan) -> Option<&'static str> {
        let key = health::no_execute(node)?;
        let record = self.records.get(name_of(node))?;
        plan.again_after(RESYNC_PERIOD);
        if self.zones.is_all_down() || record.has_inherited_taint {
            return None;
        }
        // The limits apply to new taints only. One that exists stays, or is replaced by the other.
        if is_tainted(node) {
            return Some(key);
        }
        let delay = time_left(self.settings.taint_delay, record.unready_since?, now);
        let wait = self.zones.wait(node, now)?.max(delay);
        if !wait.is_zero() {
            plan.again_after(wait);
            return None;
        }
        self.zones.note_taint(node, now);
        Some(key)
    }
}
