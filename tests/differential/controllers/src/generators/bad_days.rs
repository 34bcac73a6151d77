//! Bad days of workloads: the cases of other families, with trouble added to their steps.

use serde_json::json;

use super::random::Random;
use super::{
    Generator, STEPS, Script, daemonset, disruption, garbage, generate, job, quota, replicas, scheduling,
    services, statefulset, taints,
};
use crate::case::{Case, Operation, PodAction};
use crate::trouble::{Refusal, Trouble};

/// Days take the families in turn. Some have writes that are refused for several steps: the kind of the workload,
/// the method and the resource.
const FAMILIES: &[(&str, Generator, Option<[&str; 3]>)] = &[
    ("ties", scheduling::ties, None),
    ("pool", daemonset::pool, Some(["DaemonSet", "DELETE", "pods"])),
    ("cronjob", job::cron_job, Some(["CronJob", "DELETE", "jobs"])),
    ("job", job::job, Some(["Job", "PATCH", "pods"])),
    ("deployment", replicas::deployment, None),
    ("statefulset", statefulset::generate, None),
    ("ties", scheduling::ties, None),
    ("taint", taints::generate, None),
    ("replicaset", replicas::replica_set, None),
    ("daemonrollout", daemonset::rollout, None),
    ("disruption", disruption::generate, None),
    ("garbage", garbage::generate, None),
    ("service", services::selected, None),
    ("quota", quota::generate, None),
    ("indexedjob", job::indexed_job, None),
];

/// Random streams with numbers that no case has.
pub const SHARED_STREAM: usize = 1000;
const TROUBLE_STREAMS: usize = 2000;

pub fn days(seed: u64, count: usize) -> Vec<Case> {
    let shared = shared_trouble(&mut Random::new(seed, SHARED_STREAM));
    let families = FAMILIES.iter().cycle().take(count).enumerate();
    let days = families.map(|(number, &(family, generator, lasting))| {
        let mut script = Script {
            case: generate(seed, number, &(family, generator)),
            random: Random::new(seed, TROUBLE_STREAMS + number),
        };
        match lasting {
            Some(writes) => refuse_for_long(&mut script, writes),
            None => refuse_briefly(&mut script),
        }
        for (operations, troubles) in script.case.steps.iter_mut().zip(&shared) {
            operations.retain(|operation| !upsets_upstream(family, operation, troubles));
        }
        finish(script.case, &shared)
    });
    days.collect()
}

/// Whether upstream's result is wrong in some runs if the operation meets this trouble.
fn upsets_upstream(family: &str, operation: &Operation, troubles: &[Trouble]) -> bool {
    match operation {
        // It misses a due Job if one list shows both a new schedule and the edit that follows it.
        Operation::Patch { patch, .. } => {
            patch["spec"]["schedule"].is_string() && troubles.contains(&Trouble::ApiOutage)
        }
        // It repeats the creation of a ReplicaSet that it cannot see yet, and each attempt is charged to the quota.
        Operation::Create { kind, .. } if family == "quota" && kind == "Deployment" => troubles
            .iter()
            .any(|one| matches!(one, Trouble::LateWatch { resource, .. } if resource == "/replicasets")),
        // Only Keelson's clock is stepped, which would end this backoff on one side.
        Operation::Pods(_, PodAction::RecentlyFailed) => true,
        // A starting garbage collector releases an owner before it knows all dependents, and then deletes those.
        Operation::Delete { propagation, .. } => {
            propagation != "Background" && troubles.contains(&Trouble::Restart)
        }
        _ => false,
    }
}

/// Adds the trouble that all days of a control plane share. Each has a copy, so that it can also run alone.
pub fn finish(mut case: Case, shared: &[Vec<Trouble>]) -> Case {
    case.is_bad_day = true;
    case.steps.resize(shared.len(), Vec::new());
    for (operations, troubles) in case.steps.iter_mut().zip(shared) {
        operations.splice(0..0, troubles.iter().cloned().map(Operation::Trouble));
    }
    case
}

/// By step, with room for the end of a long refusal.
fn shared_trouble(random: &mut Random) -> Vec<Vec<Trouble>> {
    // If only Jobs are late, upstream can replace a pod of a Job that has already failed.
    let resources = ["", "", "/pods", "/pods", "/nodes", "/replicasets", "/pods"];
    let mut steps = vec![Vec::new()];
    steps.extend((0..STEPS).map(|_| Vec::from_iter(late_watch(random, &resources))));
    // The clock only gains, and less than the cases' `minReadySeconds`: stored times are meant to follow it.
    let clock = Trouble::Clock {
        offset_s: random.between(60, 1800),
    };
    // After a second outage, upstream's watches would back off for half a minute.
    for trouble in [Trouble::ApiOutage, Trouble::Restart, clock] {
        steps[2 + random.below(STEPS - 2)].push(trouble);
    }
    steps
}

pub fn late_watch(random: &mut Random, resources: &[&str]) -> Option<Trouble> {
    random.chance(50).then(|| Trouble::LateWatch {
        resource: random.pick(resources).to_owned(),
        delay_ms: random.pick(&[100, 300, 700]),
    })
}

fn refusal(script: &mut Script, method: &str, resource: &str, times: Option<u8>) -> Operation {
    Operation::Trouble(Trouble::Refusal(Refusal {
        namespace: script.case.name.clone(),
        method: method.to_owned(),
        resource: resource.to_owned(),
        code: script.random.pick(&[403, 500]),
        times,
    }))
}

/// Refuses the first writes of some steps. After more than two, upstream's backoff would outlast the step.
pub fn refuse_briefly(script: &mut Script) {
    // Upstream's scheduler does not retry the patch that marks a pod as unschedulable. After a refused binding, a
    // preemptor loses its room to another pod, and needs one more victim.
    let methods = match script.case.removals_max {
        Some(_) => &["DELETE"][..],
        None if script.case.steps.iter().flatten().any(has_success_policy) => &["POST", "DELETE", "PATCH"],
        // `ReplicaFailure` keeps one of two causes. Upstream's is the first, unless its watch is late.
        None if script.case.name.starts_with("quota-") => &["DELETE", "PUT", "PATCH"],
        None => &["POST", "DELETE", "PUT", "PATCH"],
    };
    for step in 1..script.case.steps.len() {
        if script.random.chance(40) {
            let (method, times) = (script.random.pick(methods), script.random.pick(&[1, 2]));
            let refusal = refusal(script, method, "", Some(times));
            script.case.steps[step].insert(0, refusal);
        }
    }
}

/// If the status of such a Job is refused once, upstream counts the pods that it has stopped after the success as failed.
fn has_success_policy(operation: &Operation) -> bool {
    matches!(operation, Operation::Create { object, .. } if !object["spec"]["successPolicy"].is_null())
}

/// Refuses one kind of write for several steps. An edit of the workload then cuts the controller's backoff short.
fn refuse_for_long(script: &mut Script, [kind, method, resource]: [&str; 3]) {
    let refusal = refusal(script, method, resource, None);
    let (start, end) = (2 + script.random.below(3), 8 + script.random.below(3));
    for operations in &mut script.case.steps[start..end] {
        operations.insert(0, refusal.clone());
    }
    let edit = Operation::patch(kind, "web", json!({"metadata": {"labels": {"refused": "no"}}}));
    script.case.steps.insert(end, vec![edit]);
}
