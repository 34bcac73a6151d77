//! Chooses the pods to evict so that a critical pod fits on the node. Pure.

use crate::rules::admission::{self, NodeView};
use crate::rules::pod;
use crate::rules::runtime::resources::{self, Qos};
use k8s_openapi::api::core::v1::Pod;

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

    use serde_json::{from_value, json};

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
