//! Chooses the pods to evict so that a critical pod fits on the node. Pure.

use crate::rules::admission::{self, NodeView, Shortage};
use crate::rules::pod;
use crate::rules::runtime::resources::{self, Qos};
use k8s_openapi::api::core::v1::Pod;
use std::cmp::Reverse;

/// The reason in a victim's event and status.
pub(crate) const REASON: &str = "Preempting";

/// A minimal set of victims, or `None` if `pod` may not preempt or lacks anything but resources.
pub fn victims<'a>(pod: &Pod, others: &[&'a Pod], node: &NodeView<'_>) -> Option<Vec<&'a Pod>> {
    if !pod::is_critical(pod) {
        return None;
    }
    let (mut candidates, mut kept): (Vec<&Pod>, Vec<&Pod>) =
        others.iter().partition(|other| may_preempt(pod, other));
    // Spare as many as possible, the best protected first.
    candidates.sort_by_cached_key(|candidate| Reverse(protection(candidate)));
    let mut victims = Vec::new();
    for equals in candidates.chunk_by(|a, b| protection(a) == protection(b)) {
        let all = [kept.as_slice(), equals].concat();
        let (chosen, spared) = choose(admission::shortages(pod, &all, node), equals);
        kept.extend(spared);
        // A later choice may have made an earlier one needless.
        for victim in chosen {
            kept.push(victim);
            if admission::check_resources(pod, &kept, node).is_err() {
                victims.extend(kept.pop());
            }
        }
    }
    admission::check(pod, &kept, node).is_ok().then_some(victims)
}

fn protection(pod: &Pod) -> (bool, bool, bool, Option<i32>) {
    let qos = resources::qos(pod);
    (
        pod::is_critical(pod),
        qos == Qos::Guaranteed,
        qos == Qos::Burstable,
        pod::spec(pod).priority,
    )
}

/// Splits pods into a few that end the shortages and the rest. The pod that frees the most of what is missing is
/// chosen first; of several that free as much, the smallest.
fn choose<'a>(shortages: Vec<Shortage>, equals: &[&'a Pod]) -> (Vec<&'a Pod>, Vec<&'a Pod>) {
    let mut missing = Vec::from_iter(shortages.iter().map(|one| (one.resource.as_str(), one.missing())));
    let (mut chosen, mut rest) = (Vec::new(), equals.to_vec());
    rest.sort_by_cached_key(|pod| {
        ["memory", "cpu"].map(|resource| resources::pod_request_milli(pod, resource))
    });
    while !missing.is_empty() {
        let still_missing = |pod: &Pod| -> f64 {
            let shares = missing.iter().map(|&(resource, amount)| {
                amount
                    .saturating_sub(admission::taken_milli(pod, resource))
                    .max(0) as f64
                    / amount as f64
            });
            shares.map(|share| share * share).sum()
        };
        let scores = rest.iter().map(|pod| still_missing(pod)).enumerate();
        let Some((best, _)) = scores.min_by(|a, b| a.1.total_cmp(&b.1)) else {
            break;
        };
        let victim = rest.remove(best);
        missing.retain_mut(|(resource, amount)| {
            *amount = amount.saturating_sub(admission::taken_milli(victim, resource));
            *amount > 0
        });
        chosen.push(victim);
    }
    (chosen, rest)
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

    #[test]
    fn among_equals_the_fewest_and_smallest_go_in_any_order() {
        let sized = |priority: i32, cpus: usize| -> Pod {
            let container = json!({"resources": {"requests": {"cpu": cpus.to_string()}}});
            from_value(json!({"spec": {"priority": priority, "containers": [container]}})).unwrap()
        };
        let allocatable = from_value(json!({"cpu": "14"})).unwrap();
        let node = admission::tests::node(&allocatable);
        let mut pods = [6, 4, 1, 1, 1, 1].map(|cpus| sized(0, cpus));
        for seed in 0..20 {
            pods.shuffle(&mut StdRng::seed_from_u64(seed));
            for (wanted, expected) in [(1, vec![1]), (4, vec![4]), (5, vec![6]), (7, vec![6, 1])] {
                let chosen = victims(&sized(2_000_000_000, wanted), &pods.each_ref(), &node).unwrap();
                let cpus = chosen
                    .iter()
                    .map(|one| resources::pod_request_milli(one, "cpu") / 1000);
                assert_eq!(Vec::from_iter(cpus), expected, "seed {seed}");
            }
        }
    }
}
