//! Limits the rate at which nodes are tainted NoExecute, by the health of their zone.

use std::collections::HashMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;

use super::health;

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
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";

/// The state of all zones.
#[derive(Debug, Default)]
pub(super) struct Zones {
    /// When each zone last had a node tainted.
    last: HashMap<String, Timestamp>,
    /// Ready and unready nodes of each zone that has any.
    counts: HashMap<String, (i32, i32)>,
}

impl Zones {
    /// Adds a node to the counts (`change` is 1) or removes it (-1).
    pub(super) fn count(&mut self, node: &Node, change: i32) {
        if node
            .metadata
            .labels
            .as_ref()
            .is_some_and(|labels| labels.contains_key(EXCLUDE_DISRUPTION))
        {
            return;
        }
        let (ready, unready) = self.counts.entry(zone(node)).or_default();
        *(if health::ready(node) == "True" {
            ready
        } else {
            unready
        }) += change;
        self.counts.retain(|_, counts| *counts != (0, 0));
    }

    pub(super) fn tainted(&mut self, node: &Node, now: Timestamp) {
        self.last.insert(zone(node), now);
    }
}

fn zone(node: &Node) -> String {
    let label = |key: &str| {
        node.metadata
            .labels
            .as_ref()
            .and_then(|l| l.get(key))
            .map_or("", String::as_str)
    };
    format!(
        "{}:{}",
        label("topology.kubernetes.io/region"),
        label("topology.kubernetes.io/zone")
    )
}

/// Seconds until a node may be tainted; `None` while all zones are down or the rate is zero.
pub(super) fn pause_s(node: &Node, rates: &Rates, zones: &Zones, now: Timestamp) -> Option<i64> {
    let own = zone(node);
    let (ready, unready) = zones.counts.get(&own).copied().unwrap_or_default();
    if zones.counts.values().all(|(ready, _)| *ready == 0) {
        return None;
    }
    let share = unready as f32 / (ready + unready).max(1) as f32;
    let partly_down = ready > 0 && unready > 2 && share >= rates.unhealthy_share;
    let rate = match partly_down {
        false => rates.normal,
        true if ready + unready > rates.large => rates.secondary,
        true => 0.0,
    };
    if rate <= 0.0 {
        return None;
    }
    let last = zones.last.get(&own);
    let pause = (1.0 / rate).ceil() as i64;
    Some(last.map_or(0, |last| last.as_second() + pause - now.as_second()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{NodeCondition, NodeStatus};
    use std::sync::Arc;

    fn node(ready: bool) -> Arc<Node> {
        Arc::new(Node {
            status: Some(NodeStatus {
                conditions: Some(vec![NodeCondition {
                    type_: "Ready".into(),
                    status: if ready { "True" } else { "Unknown" }.into(),
                    ..NodeCondition::default()
                }]),
                ..NodeStatus::default()
            }),
            ..Node::default()
        })
    }

    #[test]
    fn rates_follow_the_zone() {
        let rates = Rates {
            normal: 0.1,
            secondary: 0.01,
            unhealthy_share: 0.55,
            large: 50,
        };
        let now = Timestamp::from_second(1000).unwrap();
        let mut excluded = node(true).as_ref().clone();
        excluded.metadata.labels = Some([(EXCLUDE_DISRUPTION.to_owned(), String::new())].into());
        let ask = |ready, unready, tainted_s: Option<i64>| {
            let mut zones = Zones::default();
            zones.count(&node(true), ready);
            zones.count(&node(false), unready);
            zones.count(&excluded, 100);
            if let Some(s) = tainted_s {
                zones.tainted(&node(false), Timestamp::from_second(s).unwrap());
            }
            pause_s(&node(false), &rates, &zones, now)
        };
        assert_eq!(ask(1, 1, None), Some(0));
        assert_eq!(ask(1, 1, Some(996)), Some(6));
        assert_eq!(ask(0, 3, None), None, "all down");
        assert_eq!(ask(2, 8, None), None, "a small cluster, mostly down");
        assert_eq!(ask(20, 80, Some(996)), Some(96), "a large one, slowly");
    }
}
