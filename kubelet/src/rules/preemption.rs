//! Chooses the pods to evict so that a critical pod fits on the node. Pure.

use crate::rules::admission::{self, NodeView};
use crate::rules::pod;
use crate::rules::runtime::resources::{self, Qos};
use k8s_openapi::api::core::v1::Pod;

/// The reason in a victim's event and status.
pub(crate) const REASON: &str = "Preempting";

/// A minimal set of victims, or `None` if `pod` may not preempt or lacks anything but resources.
pub fn victims<'a>(pod: &Pod, others: &[&'a Pod], node: &NodeView<'_>) -> Option<Vec<&'a Pod>> {
    if !pod::is_critical(pod) {
        return None;
    }
    let (mut victims, mut kept): (Vec<&Pod>, Vec<&Pod>) =
        others.iter().partition(|other| may_preempt(pod, other));
    // Spare as many as possible, the best protected first.
    victims.sort_by_key(|victim| {
        let qos = resources::qos(victim);
        std::cmp::Reverse((
            pod::is_critical(victim),
            qos == Qos::Guaranteed,
            qos == Qos::Burstable,
            pod::spec(victim).priority,
        ))
    });
    victims.retain(|victim| {
        kept.push(victim);
        let must_go = admission::check_resources(pod, &kept, node).is_err();
        if must_go {
            kept.pop();
        }
        must_go
    });
    admission::check(pod, &kept, node).is_ok().then_some(victims)
}

/// The pods that must end before `pod` fits: those that were preempted earlier, and as few others as possible.
pub(crate) fn all_victims<'a>(
    pod: &Pod,
    others: &[&'a Pod],
    node: &NodeView<'_>,
    was_preempted: impl Fn(&Pod) -> bool,
) -> Option<Vec<&'a Pod>> {
    let (mut all, staying): (Vec<&Pod>, Vec<&Pod>) = others.iter().partition(|other| was_preempted(other));
    all.extend(victims(pod, &staying, node)?);
    Some(all)
}

fn may_preempt(pod: &Pod, other: &Pod) -> bool {
    let outranks = pod::spec(other).priority.is_some() && pod::spec(pod).priority > pod::spec(other).priority;
    pod::is_critical(pod) && (!pod::is_critical(other) || outranks)
}

/// Which of two pods with the same exclusive CPUs was preempted for the other.
pub(crate) fn earlier_victim<'a>(a: &'a Pod, b: &'a Pod) -> Option<&'a Pod> {
    if may_preempt(a, b) {
        Some(b)
    } else {
        may_preempt(b, a).then_some(a)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use rand::{Rng, SeedableRng, rngs::StdRng, seq::SliceRandom};
    use serde_json::{from_value, json};
    use std::collections::BTreeSet;

    /// Each restart lists the pods in another order, and some victims have ended meanwhile.
    #[test]
    fn restarts_during_a_preemption_add_no_victim() {
        let sized = |uid: usize, priority: i32, cpus: usize| -> Pod {
            let container = json!({"resources": {"requests": {"cpu": cpus.to_string()}}});
            let spec = json!({"priority": priority, "containers": [container]});
            from_value(json!({"metadata": {"uid": uid.to_string()}, "spec": spec})).unwrap()
        };
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let sizes: [usize; 5] = std::array::from_fn(|_| rng.random_range(1..3));
            let mut pods = Vec::from_iter((0..5).map(|uid| sized(uid, rng.random_range(0..2), sizes[uid])));
            let total: usize = sizes.iter().sum();
            let allocatable = from_value(json!({"cpu": total.to_string()})).unwrap();
            let node = admission::tests::node(&allocatable);
            let critical = sized(5, 2_000_000_000, rng.random_range(1..5));
            let mut preempted = BTreeSet::<String>::new();
            for restart in 0..3 {
                pods.shuffle(&mut rng);
                let others = Vec::from_iter(&pods);
                let chosen = all_victims(&critical, &others, &node, |other| {
                    preempted.contains(pod::uid(other))
                });
                let chosen = BTreeSet::from_iter(chosen.unwrap().iter().map(|one| pod::uid(one).to_owned()));
                assert!(restart == 0 || chosen.is_subset(&preempted), "seed {seed}");
                preempted.extend(chosen);
                assert!(!preempted.is_empty(), "seed {seed}");
                pods.retain(|one| !preempted.contains(pod::uid(one)) || rng.random_bool(0.7));
            }
        }
    }

    #[test]
    fn only_a_critical_pod_keeps_shared_cpus() {
        let [low, high, critical] = [1, 2, 2_000_000_000].map(|priority| {
            from_value::<Pod>(json!({"spec": {"priority": priority, "containers": []}})).unwrap()
        });
        assert_eq!(earlier_victim(&low, &critical), Some(&low));
        assert_eq!(earlier_victim(&critical, &low), Some(&low));
        assert_eq!(earlier_victim(&low, &high), None);
        assert_eq!(earlier_victim(&critical, &critical), None);
    }

    #[test]
    fn critical_pod_evicts_only_what_it_needs() {
        let pod = |priority: i32, cpu: &str| -> Pod {
            let container = json!({"resources": {"requests": {"cpu": cpu}}});
            from_value(json!({"spec": {"priority": priority, "containers": [container]}})).unwrap()
        };
        let allocatable = from_value(json!({"cpu": "2"})).unwrap();
        let node = admission::tests::node(&allocatable);
        let (idle, low, high) = (pod(0, "0"), pod(1, "1"), pod(2, "1"));
        let others = [&idle, &low, &high];
        assert_eq!(
            victims(&pod(2_000_000_000, "1"), &others, &node),
            Some(vec![&low])
        );
        assert_eq!(victims(&pod(2_000_000_000, "3"), &others, &node), None);
        assert_eq!(victims(&pod(3, "1"), &others, &node), None);
    }
}
