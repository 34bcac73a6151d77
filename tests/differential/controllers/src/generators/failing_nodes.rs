//! Bad days of nodes: single nodes fail, then zones, and then all of them.
//!
//! A toleration lasts either a second or an hour, so the load of the machine does not decide which ones expire.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::bad_days::{SHARED_STREAM, finish, late_watch, refuse_briefly};
use super::objects::{advance, all_ready, named_pod, node, node_name, pod};
use super::random::Random;
use super::{Script, generate};
use crate::case::{Case, Operation, PodAction};
use crate::trouble::Trouble;

const HOUR_S: i64 = 3600;
const STEPS: usize = 8;
const OUTAGE_STEP: usize = 3;
const PARTITION_STEP: usize = 5;

pub fn days(seed: u64, count: usize) -> Vec<Case> {
    let shared = shared_trouble(&mut Random::new(seed, SHARED_STREAM + 1));
    let cases = (0..count).map(|number| generate(seed, number, &("nodes", day)));
    cases.map(|case| finish(case, &shared)).collect()
}

fn shared_trouble(random: &mut Random) -> Vec<Vec<Trouble>> {
    let (mut steps, mut offset_s) = (vec![Vec::new(); STEPS], 0);
    for (step, troubles) in steps.iter_mut().enumerate().skip(1) {
        troubles.extend(late_watch(random, &["", "/pods", "/nodes", "/leases"]));
        // To the programs, a restart with a later clock is an outage that has outlasted every toleration.
        if step == OUTAGE_STEP {
            offset_s += 24 * HOUR_S;
            troubles.extend([Trouble::Restart, Trouble::Clock { offset_s }]);
        } else if random.chance(25) {
            offset_s += random.pick(&[-2 * HOUR_S, -120, 120, 2 * HOUR_S]);
            troubles.push(Trouble::Clock { offset_s });
        }
    }
    // In any other step, upstream could miss the heartbeats of healthy nodes.
    steps[PARTITION_STEP].extend(random.pick(&[None, Some(Trouble::ApiOutage), Some(Trouble::Restart)]));
    steps
}

/// The first `large` nodes are in one zone, and the others in a second.
fn day(script: &mut Script) {
    let case = script.case.name.clone();
    let large = 4 + script.random.below(3);
    let count = large + 1 + script.random.below(2);
    for index in 0..count {
        prepare_node(script, index, if index < large { "a" } else { "b" });
    }
    script.step(all_ready());
    let mut silent = BTreeSet::new();
    let step = |script: &mut Script, silent: &BTreeSet<usize>, mut operations: Vec<Operation>| {
        let troubles = silent
            .iter()
            .map(|index| Trouble::Silent(node_name(&case, *index)));
        operations.extend(troubles.map(Operation::Trouble));
        script.step(operations);
    };
    // Two failures never make a zone unhealthy, so their order does not matter.
    let (failed, mut reports) = (script.random.pick(&[1, 2, 2]), Vec::new());
    for index in 0..failed {
        if script.random.chance(70) {
            silent.insert(index);
        } else {
            let unready = |name: String| named_pod(&name, PodAction::Unready { restarts: 0 });
            reports.extend(pod_names(index).into_iter().flat_map(unready));
            reports.push(report(script, index, "False"));
        }
    }
    step(script, &silent, reports);
    let returns = script.random.chance(40).then(|| {
        silent.remove(&0);
        report(script, 0, "True")
    });
    let is_unhealthy = failed == 2 && returns.is_none() && large <= 5;
    step(script, &silent, Vec::from_iter(returns));
    // The failure that makes a zone unhealthy is not tainted. A zone without any ready node is drained.
    silent.insert(failed);
    if script.random.chance(50) {
        silent.extend(large..count);
    }
    step(
        script,
        &silent,
        if is_unhealthy {
            spare(&case, failed)
        } else {
            Vec::new()
        },
    );
    let spared = (0..count).flat_map(|index| spare(&case, index));
    step(script, &(0..count).collect(), spared.collect());
    let returns = (0..count).map(|index| report(script, index, "True")).collect();
    script.step(returns);
    script.step(advance());
    refuse_briefly(script);
}

/// For a node that must stay untainted. Upstream's tainting races with its check of the zones, so the pod that it would
/// then evict is deleted first.
fn spare(case: &str, index: usize) -> Vec<Operation> {
    let mut operations = named_pod(&pod_names(index)[0], PodAction::ForceDelete);
    operations.push(Operation::ExpectUntainted(node_name(case, index)));
    operations
}

/// The pods with the short and with the long toleration.
fn pod_names(node: usize) -> [String; 2] {
    ["short", "long"].map(|name| format!("{name}-{node}"))
}

fn prepare_node(script: &mut Script, index: usize, zone: &str) {
    let case = script.case.name.clone();
    let mut node = node(&case, index);
    node["metadata"]["labels"]["topology.kubernetes.io/zone"] = format!("{case}-{zone}").into();
    script.prepare(Operation::create("Node", node));
    let limits = [json!([0, 1]), json!([HOUR_S, HOUR_S, null])];
    for (name, limits) in pod_names(index).into_iter().zip(limits) {
        let mut pod = pod(&name);
        let seconds: Value = script.random.one_of(limits);
        pod["spec"]["nodeName"] = node_name(&case, index).into();
        pod["spec"]["priorityClassName"] = script.random.one_of(json!([null, "low", "high"]));
        pod["spec"]["tolerations"] =
            json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}]);
        script.prepare(Operation::create("Pod", pod));
    }
}

/// A kubelet posts its status. The time differs in each step, so that it counts as a heartbeat.
fn report(script: &Script, index: usize, ready: &str) -> Operation {
    let time = format!("2020-01-01T00:00:{:02}Z", script.case.steps.len());
    let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": time});
    let name = format!("{}/status", node_name(&script.case.name, index));
    Operation::patch("Node", &name, json!({"status": {"conditions": [condition]}}))
}
