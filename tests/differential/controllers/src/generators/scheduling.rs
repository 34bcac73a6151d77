//! Scheduling constraints and preemption, one pod at a time on four nodes.
//!
//! Waiting pods are retried in no fixed order. So each step first removes the pod of the step before if it still
//! waits, unless the step changes something to let it in.

use serde_json::{Value, json};

use super::Script;
use super::objects::{
    advance, all_ready, case_taint, finish_deletions, named_pod, node, node_name, pod, prepare_zoned_nodes,
    push, unscheduled_pod,
};
use super::random::Random;
use crate::case::{Operation, PodAction, PodState, Selection};

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";
const APPS: [&str; 2] = ["web", "db"];

fn remove_waiting_pods() -> Operation {
    Operation::Pods(Selection::All(PodState::Unscheduled), PodAction::Delete)
}

pub fn constraints(script: &mut Script) {
    prepare_zoned_nodes(script, |node, random| {
        let labels = &mut node["metadata"]["labels"];
        labels["disk"] = random.pick(&["ssd", "hdd"]).into();
        labels["cores"] = random.pick(&["4", "16"]).into();
        node["spec"]["unschedulable"] = random.chance(8).into();
        if random.chance(30) {
            let effect = random.pick(&["NoSchedule", "PreferNoSchedule"]);
            push(
                &mut node["spec"]["taints"],
                json!({"key": "repair", "value": "disk", "effect": effect}),
            );
        }
        node["status"]["allocatable"] = json!({
            "cpu": random.pick(&["2", "3", "4"]),
            "memory": random.pick(&["2Gi", "4Gi", "8Gi"]),
            "pods": random.pick(&["2", "20", "20"]),
            "example.com/device": random.pick(&["0", "1"]),
        });
    });
    let case = script.case.name.clone();
    let (mut pods, mut gated) = (0, false);
    script.fill(0, |random| {
        let latest = format!("pod-{pods}");
        if std::mem::take(&mut gated) {
            return named_pod(
                &latest,
                PodAction::Patch(json!({"spec": {"schedulingGates": null}})),
            );
        }
        match random.below(12) {
            0 if pods > 1 => named_pod(
                &format!("pod-{}", random.between(1, pods)),
                PodAction::FinishDeletion,
            ),
            1 if pods > 0 => {
                let patch =
                    json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": {"taints": [case_taint(&case)]}});
                vec![Operation::patch(
                    "Node",
                    &node_name(&case, random.below(4)),
                    patch,
                )]
            }
            _ => {
                pods += 1;
                let mut pod = constrained_pod(&case, &format!("pod-{pods}"), random);
                gated = random.chance(8);
                if gated {
                    pod["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
                }
                vec![remove_waiting_pods(), Operation::create("Pod", pod)]
            }
        }
    });
}

fn constrained_pod(case: &str, name: &str, random: &mut Random) -> Value {
    let mut pod = unscheduled_pod(case, name);
    pod["metadata"]["labels"] =
        json!({"app": random.pick(&APPS), "track": random.pick(&["stable", "canary"])});
    let spec = &mut pod["spec"];
    add_requests(spec, random);
    if random.chance(30) {
        let toleration = random.one_of(json!([
            {"key": "repair", "operator": "Exists"},
            {"key": "repair", "value": "disk", "effect": "NoSchedule"},
            {"key": "repair", "value": "other"},
            {"key": "node.kubernetes.io/unschedulable", "operator": "Exists"},
        ]));
        push(&mut spec["tolerations"], toleration);
    }
    if random.chance(25) {
        let address = random.one_of(json!([null, "10.0.0.1", "10.0.0.2"]));
        let port = json!({"containerPort": 80, "hostPort": 80, "hostIP": address,
            "protocol": random.pick(&["TCP", "TCP", "UDP"])});
        spec["containers"][0]["ports"] = json!([port]);
    }
    if random.chance(35) {
        spec["affinity"]["nodeAffinity"] = node_affinity(random);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        if random.chance(25) {
            spec["affinity"][kind] = pod_affinity(random);
        }
    }
    for key in [ZONE, HOST] {
        if random.chance(25) {
            push(&mut spec["topologySpreadConstraints"], spread(key, random));
        }
    }
    pod
}

fn add_requests(spec: &mut Value, random: &mut Random) {
    let requests = json!({"cpu": random.pick(&["100m", "500m", "1", "2500m"]),
        "memory": random.pick(&["256Mi", "1Gi", "3Gi"])});
    let limits = random.maybe(12, json!({"example.com/device": "1"}));
    spec["containers"][0]["resources"] = random.maybe(80, json!({"requests": requests, "limits": limits}));
    let init = json!({
        "name": "init", "image": "init", "restartPolicy": random.maybe(50, json!("Always")),
        "resources": {"requests": {"cpu": "1"}},
    });
    spec["initContainers"] = random.maybe(20, json!([init]));
}

fn node_affinity(random: &mut Random) -> Value {
    let mut term = || {
        json!({"matchExpressions": [random.one_of(json!([
            {"key": "disk", "operator": "In", "values": ["ssd"]},
            {"key": ZONE, "operator": "NotIn", "values": ["a"]},
            {"key": "cores", "operator": "Gt", "values": ["8"]},
            {"key": "cores", "operator": "Lt", "values": ["8"]},
            {"key": "gpu", "operator": "Exists"},
        ]))]})
    };
    let (first, second) = (term(), term());
    random.one_of(json!([
        {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [first]}},
        {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [first, second]}},
        {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 70, "preference": first},
            {"weight": 20, "preference": second}]},
    ]))
}

fn pod_affinity(random: &mut Random) -> Value {
    let term = json!({
        "labelSelector": {"matchLabels": {"app": random.pick(&APPS)}},
        "topologyKey": random.pick(&[ZONE, HOST]),
        "matchLabelKeys": random.maybe(15, json!(["track"])),
    });
    let weight = random.between(1, 100);
    random.one_of(json!([
        {"requiredDuringSchedulingIgnoredDuringExecution": [term]},
        {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": weight, "podAffinityTerm": term}]},
    ]))
}

fn spread(key: &str, random: &mut Random) -> Value {
    let required = random.chance(60);
    json!({
        "topologyKey": key,
        "maxSkew": random.pick(&[1, 1, 2]),
        "whenUnsatisfiable": if required { "DoNotSchedule" } else { "ScheduleAnyway" },
        "labelSelector": {"matchLabels": {"app": random.pick(&APPS)}},
        "minDomains": random.maybe(if required { 20 } else { 0 }, json!(4)),
        "nodeTaintsPolicy": random.maybe(30, json!("Honor")),
        "matchLabelKeys": random.maybe(15, json!(["track"])),
    })
}

/// Full nodes, then pods of higher priority. Start times differ, so there is one best set of victims.
pub fn preemption(script: &mut Script) {
    prepare_zoned_nodes(script, |_, _| {});
    let case = script.case.name.clone();
    let sized = |name: &str, cpu: &str, class: Value| {
        let mut pod = unscheduled_pod(&case, name);
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpu}});
        pod["spec"]["priorityClassName"] = class;
        pod
    };
    let (mut residents, mut starts) = (Vec::new(), Vec::new());
    for index in 0..8 {
        let random = &mut script.random;
        let name = format!("resident-{index}");
        let mut pod = sized(
            &name,
            random.pick(&["1500m", "2"]),
            random.one_of(json!([null, null, "low", "medium"])),
        );
        pod["metadata"]["labels"]["app"] = random.pick(&APPS).into();
        pod["spec"]["nodeName"] = node_name(&case, index / 2).into();
        residents.push(Operation::create("Pod", pod));
        starts.extend(named_pod(
            &name,
            PodAction::Ready {
                order: random.between(0, 9) * 10 + index as i64,
            },
        ));
    }
    if script.random.chance(50) {
        let spec =
            json!({"selector": {"matchLabels": {"app": "db"}}, "minAvailable": script.random.pick(&[2, 8])});
        // In the step of its pods, upstream's late cache could give the budget a NoPods event.
        starts.push(Operation::create(
            "PodDisruptionBudget",
            json!({"metadata": {"name": "db"}, "spec": spec}),
        ));
    }
    script.step(residents);
    script.step(starts);
    for index in 0..3 {
        let random = &mut script.random;
        let name = format!("pod-{index}");
        let class = random.one_of(json!(["high", "high", "medium", "high-waiting", null]));
        let mut pod = sized(&name, random.pick(&["1", "2", "3", "5"]), class);
        if random.chance(30) {
            pod["spec"]["nodeSelector"][ZONE] = random.pick(&["a", "b"]).into();
        }
        let term = json!({"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": HOST});
        pod["spec"]["affinity"] = random.maybe(
            25,
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}),
        );
        script.step(vec![Operation::create("Pod", pod)]);
        script.step(finish_deletions());
        script.step([vec![remove_waiting_pods()], all_ready()].concat());
    }
}

/// Full nodes whose pods started in the same second, then several preemptors at once while other pods are deleted.
///
/// Upstream chooses among equal victims at random, and with a late cache it can take too many. ReplicaSets replace
/// them, so that the final state is always the same. Each preemptor needs one victim, of the lowest priority left.
pub fn ties(script: &mut Script) {
    script.case.interchangeable_nodes = true;
    let case = script.case.name.clone();
    let large = |name: &str, class: &str| {
        let mut pod = unscheduled_pod(&case, name);
        pod["metadata"]["labels"]["app"] = class.into();
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "3"}});
        pod["spec"]["priorityClassName"] = class.into();
        pod
    };
    let mut residents = Vec::new();
    let mut sets = Vec::new();
    for (class, priority) in [("low", -10), ("medium", 100)] {
        let (mut template, replicas) = (large("", class), 3 + script.random.below(2));
        template["spec"]["terminationGracePeriodSeconds"] = script.random.pick(&[0, 30]).into();
        let spec =
            json!({"replicas": replicas, "selector": {"matchLabels": {"app": class}}, "template": template});
        sets.push(Operation::create(
            "ReplicaSet",
            json!({"metadata": {"name": class}, "spec": spec}),
        ));
        residents.extend(std::iter::repeat_n(priority, replicas));
    }
    for index in 0..residents.len() {
        let mut node = node(&case, index);
        node["status"]["images"] = Value::Null;
        script.prepare(Operation::create("Node", node));
    }
    script.step(sets);
    script.step(all_ready());
    let (mut removals, mut preemptors) = (Vec::new(), 0);
    for _ in 0..2 {
        let mut operations = Vec::new();
        for _ in 0..script.random.between(1, 3) {
            operations.push(Operation::create(
                "Pod",
                large(&format!("pod-{preemptors}"), "high"),
            ));
            removals.push(residents[preemptors]);
            preemptors += 1;
        }
        let mut other = pod("other");
        other["spec"]["terminationGracePeriodSeconds"] = 0.into();
        let create_and_delete = [
            Operation::create("Pod", other),
            Operation::delete("Pod", "other", "Background"),
        ];
        let others = script.random.between(1, 4) as usize;
        operations.extend(std::iter::repeat_n(create_and_delete, others).flatten());
        removals.extend(std::iter::repeat_n(0, others));
        script.step(operations);
        script.step(finish_deletions());
        script.step(finish_deletions());
    }
    script.case.removals_max = Some(removals);
    script.fill(1, |_| advance());
    // A replacement must look like a pod that was spared.
    let report = Operation::Pods(Selection::All(PodState::Ready), PodAction::Ready { order: 0 });
    script.step([vec![report], all_ready()].concat());
}
