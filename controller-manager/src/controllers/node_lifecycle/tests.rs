//! Runs the monitor on simulated nodes. As in the driver, a node is planned only after its own change, at the time that
//! its last plan asked for, or when a refresh names it.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use keelson_controller::Verb;
use keelson_rules::taints::{self, NO_EXECUTE, NO_SCHEDULE, NOT_READY, UNREACHABLE};
use serde_json::{Value, json};

use super::zones::EXCLUDE_DISRUPTION;
use super::*;
use crate::testing::{at, both_clocks, instant, object};

const ZONE: &str = "topology.kubernetes.io/zone";
/// The defaults.
const SETTINGS: Settings = Settings {
    grace: Duration::from_secs(50),
    startup_grace: Duration::from_secs(60),
    taint_delay: Duration::from_secs(5),
    rates: Rates {
        normal: 0.1,
        secondary: 0.01,
        unhealthy_share: 0.55,
        large: 50,
    },
};

fn node(name: &str, ready: &str) -> Value {
    json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ready}]}})
}

/// Ready nodes, named from 0.
fn ready_nodes(count: usize) -> Vec<Value> {
    Vec::from_iter((0..count).map(|index| node(&index.to_string(), "True")))
}

struct Cluster {
    monitor: Monitor,
    nodes: BTreeMap<String, Arc<Node>>,
    /// The nodes that renew their Leases.
    alive: Vec<String>,
    queue: VecDeque<String>,
    due: BTreeMap<String, Instant>,
    second: i64,
    wall_offset_s: i64,
}

impl Cluster {
    /// A controller manager that starts at second 0.
    fn start(nodes: Vec<Value>) -> Self {
        let mut cluster = Self {
            monitor: Monitor::new(SETTINGS),
            nodes: BTreeMap::new(),
            alive: Vec::new(),
            queue: VecDeque::new(),
            due: BTreeMap::new(),
            second: 0,
            wall_offset_s: 0,
        };
        nodes.into_iter().for_each(|node| cluster.store(object(node)));
        cluster.alive = cluster.nodes.keys().cloned().collect();
        cluster.work();
        cluster
    }

    fn store(&mut self, node: Node) {
        let (name, new) = (node.metadata.name.clone().unwrap(), Arc::new(node));
        let event = match self.nodes.insert(name.clone(), new.clone()) {
            Some(old) => Event::Modified { old, new },
            None => Event::Added(new),
        };
        self.monitor.observe(&event, instant(self.second));
        self.queue.push_back(name);
    }

    fn report(&mut self, index: usize, ready: &str) {
        let name = index.to_string();
        let mut updated = self.nodes[&name].as_ref().clone();
        let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": at(self.second)});
        updated.status = object(json!({"conditions": [condition]}));
        self.store(updated);
        self.alive.push(name);
    }

    fn silence(&mut self, indexes: impl IntoIterator<Item = usize>) {
        for index in indexes {
            self.alive.retain(|name| *name != index.to_string());
        }
    }

    fn work(&mut self) {
        let mut now = both_clocks(self.second);
        now.wall = at(self.second + self.wall_offset_s);
        while let Some(name) = self.queue.pop_front() {
            self.queue.extend(self.monitor.refresh(now.monotonic));
            let Some(node) = self.nodes.get(&name).cloned() else {
                continue;
            };
            if self.monitor.needs_lease_check(&node, now) {
                let heartbeat = self.monitor.heartbeat(&name).unwrap();
                heartbeat.confirmed_last = Some(heartbeat.at);
            }
            let plan = self.monitor.plan(&node, &[], false, now);
            self.due.remove(&name);
            self.due
                .extend(plan.retry_after.map(|pause| (name, now.monotonic + pause)));
            if let Some(patch) = plan.actions.first() {
                let status = object(patch.body["status"].clone());
                self.store(Node {
                    status,
                    ..node.as_ref().clone()
                });
            } else if let Some(update) = plan.status {
                self.store(object(update.body));
            }
        }
    }

    /// Returns the nodes that then have a NoExecute taint.
    fn run_until(&mut self, second: i64) -> Vec<&str> {
        self.work();
        while self.second < second {
            self.second += 1;
            let now = instant(self.second);
            for name in &self.alive {
                self.monitor.heartbeat(name).unwrap().renew(now);
            }
            let due = self.due.iter().filter(|(_, due)| **due <= now);
            self.queue.extend(due.map(|(name, _)| name.clone()));
            self.work();
        }
        let is_tainted = |node: &Node| taints::of_node(node).iter().any(is_readiness_taint);
        let tainted = self.nodes.iter().filter(|(_, node)| is_tainted(node));
        tainted.map(|(name, _)| name.as_str()).collect()
    }

    /// Runs until an outage ends, in which the watch of Leases has failed. Returns the first node's readiness.
    fn end_outage_at(&mut self, second: i64) -> &str {
        self.run_until(second);
        self.monitor.note_answer(second as u64, instant(second));
        health::ready(&self.nodes["0"])
    }

    fn ready_at(&mut self, second: i64) -> [&str; 2] {
        self.run_until(second);
        ["0", "1"].map(|name| health::ready(&self.nodes[name]))
    }

    fn taints(&self, name: &str) -> Vec<(&str, &str)> {
        let all = taints::of_node(&self.nodes[name]).iter();
        all.map(|taint| (taint.key.as_str(), taint.effect.as_str()))
            .collect()
    }
}

#[test]
fn grace_period_starts_again_after_an_outage() {
    let mut cluster = Cluster::start(ready_nodes(2));
    cluster.silence([0, 1]);
    cluster.end_outage_at(45);
    assert_eq!(cluster.ready_at(90), ["True", "True"]);
    cluster.alive.push("1".into());
    // Further answers end no outage.
    cluster.monitor.note_answer(45, instant(90));
    assert_eq!(cluster.ready_at(94), ["True", "True"]);
    assert_eq!(cluster.ready_at(95), ["Unknown", "True"]);
}

#[test]
fn unanswered_lease_check_is_an_outage() {
    let mut cluster = Cluster::start(ready_nodes(2));
    cluster.silence([0]);
    cluster.monitor.note_unanswered_check();
    cluster.run_until(49);
    cluster.monitor.note_answer(0, instant(49));
    assert_eq!(cluster.ready_at(98), ["True", "True"]);
    assert_eq!(cluster.ready_at(99), ["Unknown", "True"]);
}

#[test]
fn dead_node_is_found_although_outages_go_on() {
    let mut cluster = Cluster::start(ready_nodes(2));
    cluster.silence([0]);
    // The outages that end at 10, 60 and 110 s count, and the last one that is excused ends at 150 s.
    for second in (10..200).step_by(10) {
        assert_eq!(cluster.end_outage_at(second), "True", "{second}");
    }
    assert_eq!(cluster.end_outage_at(200), "Unknown");
    // A node that has renewed meanwhile is excused again.
    cluster.silence([1]);
    cluster.end_outage_at(240);
    assert_eq!(cluster.ready_at(289), ["Unknown", "True"]);
}

#[test]
fn taints_are_removed_when_the_last_node_goes_silent() {
    let mut nodes = ready_nodes(6);
    for (index, node) in nodes.iter_mut().enumerate() {
        node["metadata"]["labels"] = json!({ZONE: (index % 3).to_string()});
    }
    let mut cluster = Cluster::start(nodes);
    for index in 0..6 {
        cluster.run_until(3 * index as i64);
        cluster.silence([index]);
    }
    assert_eq!(cluster.run_until(64), ["0", "1", "2"]);
    assert!(cluster.run_until(65).is_empty());
    assert!(cluster.run_until(1000).is_empty());
}

#[test]
fn taints_are_removed_when_the_last_ready_node_is_deleted() {
    let mut cluster = Cluster::start(ready_nodes(2));
    cluster.silence([0]);
    assert_eq!(cluster.run_until(55), ["0"]);
    cluster.silence([1]);
    let deleted = Event::Deleted(cluster.nodes.remove("1").unwrap());
    cluster.monitor.observe(&deleted, instant(55));
    cluster.queue.push_back("1".into());
    assert!(cluster.run_until(55).is_empty());
}

#[test]
fn small_partly_down_zone_keeps_its_taint_and_adds_none() {
    let mut cluster = Cluster::start(ready_nodes(5));
    cluster.silence([0]);
    assert_eq!(cluster.run_until(55), ["0"]);
    cluster.silence(1..4);
    assert_eq!(cluster.run_until(1000), ["0"]);
    cluster.report(0, "False");
    assert_eq!(cluster.run_until(1000), ["0"]);
    assert_eq!(
        cluster.taints("0"),
        [(NOT_READY, NO_SCHEDULE), (NOT_READY, NO_EXECUTE)]
    );
}

#[test]
fn nodes_that_fail_together_are_counted_before_any_is_tainted() {
    let mut cluster = Cluster::start(ready_nodes(5));
    for index in 0..4 {
        cluster.report(index, "False");
        cluster.run_until(index as i64 + 1);
    }
    assert!(cluster.run_until(1000).is_empty());
}

#[test]
fn rate_follows_the_health_of_the_zone() {
    for (size, silent, interval_s) in [(10, 2, 10), (51, 40, 100)] {
        let mut cluster = Cluster::start(ready_nodes(size));
        cluster.silence(0..silent);
        let counts = [54, 55, 54 + interval_s, 55 + interval_s].map(|second| cluster.run_until(second).len());
        assert_eq!(counts, [0, 1, 1, 2], "{size}");
    }
}

#[test]
fn timers_restart_when_the_first_node_is_back() {
    let mut cluster = Cluster::start(ready_nodes(3));
    cluster.report(2, "False");
    cluster.silence(0..2);
    cluster.run_until(60);
    cluster.silence([2]);
    assert!(cluster.run_until(100).is_empty());
    cluster.report(0, "True");
    assert!(cluster.run_until(109).is_empty());
    assert_eq!(cluster.run_until(110).len(), 1);
    cluster.run_until(149);
    assert_eq!(ready(&cluster.nodes["2"]), "False");
    cluster.run_until(150);
    assert_eq!(ready(&cluster.nodes["2"]), "Unknown");
}

#[test]
fn inherited_taints_pass_the_limits_again() {
    for (size, expected) in [(10, [0, 1, 2, 3]), (4, [0; 4])] {
        let mut nodes = ready_nodes(size);
        for node in &mut nodes[..3] {
            node["status"]["conditions"][0]["status"] = "Unknown".into();
            node["spec"] = json!({"taints": [{"key": UNREACHABLE, "effect": NO_EXECUTE}]});
        }
        let mut cluster = Cluster::start(nodes);
        assert_eq!(
            [0, 5, 15, 1000].map(|second| cluster.run_until(second).len()),
            expected
        );
    }
}

#[test]
fn excluded_nodes_do_not_count_towards_disruption() {
    for (excluded, expected) in [(&[1][..], 0), (&[0], 1), (&[0, 1], 1)] {
        let mut nodes = ready_nodes(2);
        for index in excluded {
            nodes[*index]["metadata"]["labels"] = json!({EXCLUDE_DISRUPTION: ""});
        }
        let mut cluster = Cluster::start(nodes);
        cluster.silence([0]);
        assert_eq!(cluster.run_until(100).len(), expected, "{excluded:?}");
    }
}

#[test]
fn deprecated_label_names_the_zone() {
    let mut nodes = ready_nodes(10);
    for node in &mut nodes[..4] {
        node["metadata"]["labels"] = json!({"failure-domain.beta.kubernetes.io/zone": "a"});
    }
    let mut cluster = Cluster::start(nodes);
    cluster.silence(0..3);
    assert!(cluster.run_until(100).is_empty());
}

#[test]
fn steps_of_the_wall_clock_change_no_timeout() {
    for offset_s in [3600, -3600] {
        let mut cluster = Cluster::start(ready_nodes(3));
        cluster.silence([0, 1]);
        cluster.wall_offset_s = offset_s;
        cluster.run_until(49);
        assert_eq!(
            cluster
                .nodes
                .values()
                .filter(|node| ready(node) == "True")
                .count(),
            3
        );
        assert_eq!(
            [55, 64, 65].map(|second| cluster.run_until(second).len()),
            [1, 1, 2]
        );
    }
}

#[test]
fn renewals_extend_the_startup_grace_period() {
    let mut cluster = Cluster::start(vec![json!({"metadata": {"name": "0"}})]);
    cluster.run_until(100);
    cluster.silence([0]);
    let has_conditions = [159, 160].map(|second| {
        cluster.run_until(second);
        cluster.nodes["0"].status.is_some()
    });
    assert_eq!(has_conditions, [false, true]);
}

#[test]
fn taints_follow_conditions_and_others_stay() {
    let mut nodes = ready_nodes(2);
    nodes[0]["spec"] = json!({"taints": [{"key": "own", "effect": NO_EXECUTE}]});
    let mut cluster = Cluster::start(nodes);
    let own = ("own", NO_EXECUTE);
    for (ready, second, expected) in [
        ("Unknown", 4, &[own, (UNREACHABLE, NO_SCHEDULE)][..]),
        (
            "Unknown",
            5,
            &[own, (UNREACHABLE, NO_SCHEDULE), (UNREACHABLE, NO_EXECUTE)],
        ),
        (
            "False",
            5,
            &[own, (NOT_READY, NO_SCHEDULE), (NOT_READY, NO_EXECUTE)],
        ),
        ("True", 5, &[own]),
    ] {
        cluster.report(0, ready);
        cluster.run_until(second);
        assert_eq!(cluster.taints("0"), expected);
    }
}

/// A monitor that has seen the node since second 0, and two ready pods beside an unready one.
fn with_pods(node: &Arc<Node>) -> (Monitor, [Arc<CachedPod>; 3]) {
    let mut monitor = Monitor::new(SETTINGS);
    monitor.observe(&Event::Added(node.clone()), instant(0));
    let pods = [("b", "True"), ("a", "True"), ("c", "False")];
    (
        monitor,
        pods.map(|(name, ready)| Arc::new(object(self::node(name, ready)))),
    )
}

#[test]
fn silent_node_becomes_unknown_once_its_lease_is_read() {
    let mut silent = node("n", "True");
    silent["metadata"]["resourceVersion"] = "7".into();
    let silent = Arc::new(object(silent));
    let (mut monitor, pods) = with_pods(&silent);
    let mut plan_at = |second| monitor.plan(&silent, &pods, false, both_clocks(second));
    assert_eq!(
        [plan_at(20), plan_at(50)],
        [Plan::after(Duration::from_secs(30)), Plan::nothing()]
    );
    assert!(monitor.needs_lease_check(&silent, both_clocks(50)));

    monitor.heartbeat("n").unwrap().confirmed_last = Some(instant(0));
    let plan = monitor.plan(&silent, &pods, false, both_clocks(50));
    assert_eq!(plan.report.notes[0].reason, "NodeNotReady");
    let writes = Vec::from_iter(
        plan.actions
            .iter()
            .map(|action| (action.target.name.as_str(), action.verb)),
    );
    assert_eq!(
        writes,
        [
            ("n", Verb::MergePatch),
            ("a", Verb::StrategicPatch),
            ("b", Verb::StrategicPatch)
        ]
    );
    let patch = &plan.actions[0].body;
    assert_eq!(patch["metadata"]["resourceVersion"], "7");
    assert_eq!(patch["status"].as_object().unwrap().len(), 1);
    let conditions = patch["status"]["conditions"].as_array().unwrap();
    assert_eq!(conditions.len(), 4);
    assert_eq!(
        [&conditions[0]["status"], &conditions[0]["reason"]],
        ["Unknown", "NodeStatusUnknown"]
    );
}

#[test]
fn pods_are_marked_unready_once_if_their_kubelet_runs() {
    for (ready, expected) in [("Unknown", [2, 2, 2]), ("False", [2, 0, 2]), ("True", [0; 3])] {
        let node = Arc::new(object(node("n", ready)));
        let (mut monitor, pods) = with_pods(&node);
        let plans =
            [false, false, true].map(|has_failed| monitor.plan(&node, &pods, has_failed, both_clocks(1)));
        assert_eq!(
            plans.each_ref().map(|plan| plan.actions.len()),
            expected,
            "{ready}"
        );
        for action in &plans[0].actions {
            assert_eq!(action.body["status"]["conditions"][0]["status"], "False");
        }
    }
}
