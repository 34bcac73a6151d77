//! Generates cases from a seed.
//!
//! A case must give the same observations in every run of upstream. So a step makes one change, or changes whose
//! order of arrival does not matter, and no outcome depends on a timer or on a random choice.

mod autoscaler;
mod avoided;
mod bad_days;
mod bugs;
mod daemonset;
mod disruption;
mod failing_nodes;
mod garbage;
mod job;
mod objects;
mod quota;
mod random;
mod replicas;
mod scheduling;
mod services;
mod statefulset;
mod taints;
mod volumes;

use serde_json::json;

use self::random::Random;
use crate::case::{Case, Operation};

/// The first step creates the namespace and whatever must be in place before the workload.
const STEPS: usize = 12;

/// Adds steps to a case until it has `STEPS` of them.
type Generator = fn(&mut Script);

/// Cases take the families in turn.
const FAMILIES: &[(&str, Generator)] = &[
    ("deployment", replicas::deployment),
    ("job", job::job),
    ("scheduling", scheduling::constraints),
    ("statefulset", statefulset::generate),
    ("autoscaler", autoscaler::generate),
    ("daemonset", daemonset::placement),
    ("service", services::selected),
    ("disruption", disruption::generate),
    ("volume", volumes::binding),
    ("quota", quota::generate),
    ("garbage", garbage::generate),
    ("cronjob", job::cron_job),
    ("replicaset", replicas::replica_set),
    ("preemption", scheduling::preemption),
    ("indexedjob", job::indexed_job),
    ("daemonrollout", daemonset::rollout),
    ("mirroring", services::mirrored),
    ("topology", volumes::topology),
    ("replicationcontroller", replicas::replication_controller),
    ("taint", taints::generate),
];

/// Every run has one of these cases in addition. They hardly vary.
const FIXED: &[(&str, Generator)] = &[
    ("backlog", volumes::backlog),
    ("zero", autoscaler::to_zero),
    ("bugs", bugs::generate),
    ("oldtaint", taints::old_taint),
];

/// A case under construction.
struct Script {
    case: Case,
    random: Random,
}

impl Script {
    /// Adds to the first step.
    fn prepare(&mut self, operation: Operation) {
        self.case.steps[0].push(operation);
    }

    fn step(&mut self, operations: Vec<Operation>) {
        self.case.steps.push(operations);
    }

    /// Adds steps until `reserved` are left.
    fn fill(&mut self, reserved: usize, mut next: impl FnMut(&mut Random) -> Vec<Operation>) {
        while self.case.steps.len() + reserved < STEPS {
            let operations = next(&mut self.random);
            self.step(operations);
        }
    }
}

pub fn cases(seed: u64, count: usize) -> Vec<Case> {
    let families = FAMILIES.iter().cycle().take(count).enumerate();
    let all = families.chain(FIXED.iter().enumerate());
    all.map(|(number, family)| generate(seed, number, family))
        .collect()
}

/// Bad days in two groups with their names. Each group needs its own control planes, because one has heartbeats.
pub fn bad_days(seed: u64, count: usize) -> [(&'static str, Vec<Case>); 2] {
    let of_nodes = count.div_ceil(6);
    [
        ("nodes", failing_nodes::days(seed, of_nodes)),
        ("workloads", bad_days::days(seed, count - of_nodes)),
    ]
}

/// The cases that show what the generators avoid. They take no seed.
pub fn directed_cases() -> Vec<Case> {
    let all = avoided::CASES.iter().enumerate();
    all.map(|(number, family)| generate(0, number, family)).collect()
}

fn generate(seed: u64, number: usize, (family, generator): &(&str, Generator)) -> Case {
    let name = format!("{family}-{number}");
    let namespace = Operation::create("Namespace", json!({"metadata": {"name": name}}));
    let mut script = Script {
        case: Case {
            name,
            steps: vec![vec![namespace]],
            ..Case::default()
        },
        random: Random::new(seed, number),
    };
    generator(&mut script);
    script.case
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_determines_its_cases() {
        assert!(cases(7, 60) == cases(7, 60));
        assert!(cases(7, 60) != cases(8, 60));
        assert!(bad_days(7, 60) == bad_days(7, 60));
        assert!(bad_days(7, 60) != bad_days(8, 60));
        assert!(cases(7, 200).iter().all(|case| case.steps.len() == STEPS));
    }
}
