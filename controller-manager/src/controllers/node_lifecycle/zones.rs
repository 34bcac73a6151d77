//! Limits the rate at which nodes are tainted NoExecute, by the health of their zone. Pure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Node;

use super::health;
use crate::clock::time_left;

/// Nodes per second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rates {
    pub normal: f32,
    /// In an unhealthy zone of a large cluster; in a small one it is zero.
    pub secondary: f32,
    /// Share of nodes not ready from which a zone is unhealthy.
    pub unhealthy_share: f32,
    pub large: i32,
}

/// Nodes with this label do not count towards the health of their zone.
pub(super) const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// The state of all zones that have a node.
#[derive(Debug, Default)]
pub(super) struct Zones {
    by_name: HashMap<String, Zone>,
    is_all_down: bool,
}

#[derive(Debug, Default)]
struct Zone {
    ready: i32,
    unready: i32,
    excluded: i32,
    /// `None` until the first refresh.
    limit: Option<Limit>,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// The time between two taints; `None` while no node may be tainted.
    interval: Option<Duration>,
    /// When the current interval began, if one has.
    since: Option<Instant>,
}

impl Limit {
    fn wait(&self, now: Instant) -> Option<Duration> {
        let interval = self.interval?;
        Some(
            self.since
                .map_or(Duration::ZERO, |since| time_left(interval, since, now)),
        )
    }
}

impl Zone {
    fn interval(&self, rates: &Rates) -> Option<Duration> {
        let size = self.ready + self.unready;
        let share = self.unready as f32 / size.max(1) as f32;
        let is_partly_down = self.ready > 0 && self.unready > 2 && share >= rates.unhealthy_share;
        let rate = match is_partly_down {
            false => rates.normal,
            true if size > rates.large => rates.secondary,
            true => 0.0,
        };
        Duration::try_from_secs_f32(1.0 / rate).ok()
    }
}

impl Zones {
    /// Adds a node to the counts (`change` is 1) or removes it (-1).
    pub(super) fn count(&mut self, node: &Node, change: i32) {
        let zone = self.by_name.entry(zone_of(node)).or_default();
        if label(node, EXCLUDE_DISRUPTION).is_some() {
            zone.excluded += change;
        } else if health::ready(node) == "True" {
            zone.ready += change;
        } else {
            zone.unready += change;
        }
    }

    /// Derives the limits from the counts, and returns whether any has changed.
    pub(super) fn refresh(&mut self, rates: &Rates, now: Instant) -> bool {
        self.by_name
            .retain(|_, zone| zone.ready + zone.unready + zone.excluded > 0);
        let is_all_down = self.by_name.values().all(|zone| zone.ready == 0)
            && self.by_name.values().any(|zone| zone.unready > 0);
        let mut has_changed = std::mem::replace(&mut self.is_all_down, is_all_down) != is_all_down;
        for zone in self.by_name.values_mut() {
            let interval = zone.interval(rates).filter(|_| !is_all_down);
            if zone.limit.is_none_or(|old| old.interval != interval) {
                // A zone that had to wait begins a whole interval, in which more nodes may return.
                let had_to_wait = zone
                    .limit
                    .is_some_and(|old| old.wait(now) != Some(Duration::ZERO));
                let since = had_to_wait.then_some(now);
                zone.limit = Some(Limit { interval, since });
                has_changed = true;
            }
        }
        has_changed
    }

    /// Whether no counted node was ready at the last refresh.
    pub(super) fn is_all_down(&self) -> bool {
        self.is_all_down
    }

    /// The time until the node's zone allows another taint; `None` while it allows none.
    pub(super) fn wait(&self, node: &Node, now: Instant) -> Option<Duration> {
        self.by_name.get(&zone_of(node))?.limit?.wait(now)
    }

    pub(super) fn note_taint(&mut self, node: &Node, now: Instant) {
        let zone = self.by_name.get_mut(&zone_of(node));
        if let Some(limit) = zone.and_then(|zone| zone.limit.as_mut()) {
            limit.since = Some(now);
        }
    }
}

fn label<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    node.metadata.labels.as_ref()?.get(key).map(String::as_str)
}

/// As upstream, the deprecated labels take precedence.
fn zone_of(node: &Node) -> String {
    let part = |deprecated, stable| {
        label(node, deprecated)
            .or(label(node, stable))
            .unwrap_or_default()
    };
    format!(
        "{}:{}",
        part(
            "failure-domain.beta.kubernetes.io/region",
            "topology.kubernetes.io/region"
        ),
        part(
            "failure-domain.beta.kubernetes.io/zone",
            "topology.kubernetes.io/zone"
        )
    )
}
