//! NodeResourcesFit: what the pod requests is free on the node; prefers nodes by the configured strategy
//! (LeastAllocated unless said otherwise).

use keelson_rules::resources::is_native;

use super::{Cycle, Filter, MAX_NODE_SCORE, Made, NodeView, Reason, Row, Scope, Score, Verdict};
use crate::framework::args::{ScoringStrategy, WeightedResource};
use crate::limits::LACKING_RESOURCES_MAX;
use crate::model::class::Requirements;
use crate::model::hint::Change;
use crate::model::node::Node;
use crate::model::resources::Resources;

pub(super) const ROW: Row = Row {
    name: "NodeResourcesFit",
    weight: 1,
    scope: Scope::Node,
    make: |args| {
        let filter = Fit {
            ignored: args.ignored_resources.clone(),
            groups: args.ignored_resource_groups.clone(),
        };
        let score = Allocation {
            strategy: args.scoring_strategy.clone(),
            resources: args.scored_resources.clone(),
        };
        Made {
            filter: Some(Box::new(filter)),
            score: Some(Box::new(score)),
        }
    },
    // A node that is too full can still help, through preemption.
    hint: |change, _| match change {
        Change::NodeAdded(_) => true,
        Change::NodeUpdated { before, after } => {
            before.allocatable != after.allocatable || before.pods_allowed < after.pods_allowed
        }
        // A finished or deleted pod frees its place in the count of pods at least.
        Change::PodRemoved { .. } => true,
        _ => false,
    },
};

struct Fit {
    ignored: Vec<Box<str>>,
    groups: Vec<Box<str>>,
}

impl Fit {
    /// Only extended resources can be ignored.
    fn ignores(&self, resource: &str) -> bool {
        let group = resource.split_once('/').map(|(group, _)| group);
        let is_listed = self.ignored.iter().any(|i| &**i == resource)
            || group.is_some_and(|group| self.groups.iter().any(|g| &**g == group));
        is_listed && !is_native(resource)
    }
}

/// What a node lacks, and whether it could never have it.
struct Lack {
    reason: Reason,
    never: bool,
}

/// The pods of units take no place, as in the kubelet's admission.
fn is_full(node: &Node) -> bool {
    let fills = |count: usize| count as i64 >= node.pods_allowed;
    fills(node.pods.len())
        && fills(
            node.pods
                .iter()
                .filter(|pod| !pod.class.stands_for_unit())
                .count(),
        )
}

/// Everything the node lacks for the pod.
fn insufficient(pod: &Requirements, node: &Node, ignored: impl Fn(&str) -> bool) -> Vec<Lack> {
    let mut lacks = Vec::new();
    if is_full(node) {
        lacks.push(Lack {
            reason: "Too many pods".into(),
            never: false,
        });
    }
    let (asked, has, used) = (&pod.request, &node.allocatable, &node.requested);
    let mut check = |reason: Reason, asked: i64, has: i64, used: i64| {
        if asked > 0 && asked > has.saturating_sub(used) {
            lacks.push(Lack {
                reason,
                never: asked > has,
            });
        }
    };
    check(
        "Insufficient cpu".into(),
        asked.milli_cpu,
        has.milli_cpu,
        used.milli_cpu,
    );
    check(
        "Insufficient memory".into(),
        asked.memory,
        has.memory,
        used.memory,
    );
    let storage = (
        asked.ephemeral_storage,
        has.ephemeral_storage,
        used.ephemeral_storage,
    );
    check(
        "Insufficient ephemeral-storage".into(),
        storage.0,
        storage.1,
        storage.2,
    );
    let mut named = 0;
    for (name, amount) in asked.scalars.iter().filter(|(name, _)| !ignored(name)) {
        let has = has.get(name);
        if *amount <= has.saturating_sub(used.get(name)).max(0) {
            continue;
        }
        let never = *amount > has;
        if named < LACKING_RESOURCES_MAX {
            named += 1;
            let reason = format!("Insufficient {name}").into();
            lacks.push(Lack { reason, never });
        } else if never && let Some(last) = lacks.last_mut() {
            last.never = true;
            break;
        }
    }
    lacks
}

impl Filter for Fit {
    fn filter(&self, cycle: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        let devices = &cycle.cluster.objects.devices;
        let is_from_class = |name: &str| at.node.allocatable.get(name) == 0 && devices.provides(name);
        let lacks = insufficient(pod, at.node, |name| self.ignores(name) || is_from_class(name));
        if lacks.is_empty() {
            return Verdict::Fit;
        }
        let never = lacks.iter().any(|lack| lack.never);
        let reasons = lacks.into_iter().map(|lack| lack.reason).collect();
        if never {
            Verdict::Unresolvable(reasons)
        } else {
            Verdict::Unschedulable(reasons)
        }
    }
}

struct Allocation {
    strategy: ScoringStrategy,
    resources: Vec<WeightedResource>,
}

impl Score for Allocation {
    fn score(&self, _: &Cycle, pod: &Requirements, at: NodeView) -> i64 {
        let (mut total, mut weights) = (0, 0);
        for resource in &self.resources {
            let Some((used, has)) = use_after(pod, at.node, &resource.name) else {
                continue;
            };
            let score = match &self.strategy {
                ScoringStrategy::LeastAllocated if used > has => 0,
                ScoringStrategy::LeastAllocated => (has - used) * MAX_NODE_SCORE / has,
                ScoringStrategy::MostAllocated => used.min(has) * MAX_NODE_SCORE / has,
                ScoringStrategy::RequestedToCapacityRatio(shape) => {
                    along(shape, if used > has { 100 } else { used * 100 / has })
                }
            };
            // A ratio of zero is left out of the mean, as upstream does.
            if matches!(self.strategy, ScoringStrategy::RequestedToCapacityRatio(_)) && score <= 0 {
                continue;
            }
            total += score * resource.weight;
            weights += resource.weight;
        }
        match self.strategy {
            _ if weights == 0 => 0,
            ScoringStrategy::RequestedToCapacityRatio(_) => (total + weights / 2) / weights,
            _ => total / weights,
        }
    }
}

/// Whether a resource counts in a score only for the pods that request it.
pub(super) fn is_optional(resource: &str) -> bool {
    !matches!(resource, "cpu" | "memory" | "ephemeral-storage")
}

/// Use with the pod, and what the node has; `None` for an optional resource the pod does not ask for, and for one
/// the node lacks.
fn use_after(pod: &Requirements, node: &Node, resource: &str) -> Option<(i64, i64)> {
    let scored = matches!(resource, "cpu" | "memory");
    let pick = |real: &Resources, with_defaults: &Resources| {
        if scored {
            with_defaults.get(resource)
        } else {
            real.get(resource)
        }
    };
    let asked = pick(&pod.request, &pod.scored_request);
    let has = node.allocatable.get(resource);
    if has <= 0 || (asked == 0 && is_optional(resource)) {
        return None;
    }
    Some((
        pick(&node.requested, &node.scored_requested).saturating_add(asked),
        has,
    ))
}

/// The value of a piecewise linear function (utilization, score) at a utilization.
pub(super) fn along(shape: &[(i64, i64)], at: i64) -> i64 {
    let Some(next) = shape.iter().position(|(u, _)| at <= *u) else {
        return shape.last().map_or(0, |(_, s)| *s);
    };
    if next == 0 {
        return shape[0].1;
    }
    let ((u0, s0), (u1, s1)) = (shape[next - 1], shape[next]);
    s0 + (s1 - s0) * (at - u0) / (u1 - u0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::cluster::Cluster;
    use crate::framework::args::Args;
    use crate::framework::columns::Columns;
    use crate::testing::{node_with, placed, pod, pod_with};

    const CPU3: &str = r#"{"containers":[{"name":"c","resources":{"requests":{"cpu":"3","memory":"1Gi"}}}]}"#;

    fn verdict(request: &str, used: &[&str]) -> Verdict {
        let mut node = node_with("n", serde_json::json!({"status":{"allocatable":{"pods":"2"}}}));
        for (at, spec) in used.iter().enumerate() {
            node.add_pod(placed(&format!("u{at}"), "n", spec));
        }
        let (cluster, columns) = (Cluster::default(), Columns::default());
        let filter = (ROW.make)(&Args::default()).filter.unwrap();
        let pod = pod(
            "p",
            &format!(r#"{{"containers":[{{"name":"c","resources":{{"requests":{request}}}}}]}}"#),
        );
        filter.filter(
            &Cycle::new(&cluster, &columns),
            &pod.class,
            NodeView {
                index: 0,
                node: &node,
            },
        )
    }

    #[test]
    fn says_what_is_missing() {
        let cases: [(&str, &[&str], Verdict); 6] = [
            (r#"{"cpu":"4"}"#, &[], Verdict::Fit),
            (
                r#"{"cpu":"2"}"#,
                &[CPU3],
                Verdict::unschedulable("Insufficient cpu"),
            ),
            (r#"{"cpu":"5"}"#, &[], Verdict::unresolvable("Insufficient cpu")),
            (
                r#"{"example.com/gpu":"1"}"#,
                &[],
                Verdict::unresolvable("Insufficient example.com/gpu"),
            ),
            (r#"{}"#, &["{}", "{}"], Verdict::unschedulable("Too many pods")),
            (
                r#"{"cpu":"2","memory":"7.5Gi"}"#,
                &[CPU3],
                Verdict::Unschedulable(
                    ["Insufficient cpu".into(), "Insufficient memory".into()]
                        .into_iter()
                        .collect(),
                ),
            ),
        ];
        for (request, used, expected) in cases {
            assert_eq!(verdict(request, used), expected, "{request} {used:?}");
        }
    }

    #[test]
    fn native_resources_cannot_be_ignored() {
        let fit = Fit {
            ignored: vec!["hugepages-2Mi".into(), "example.com/gpu".into()],
            groups: vec!["kubernetes.io".into(), "example.org".into()],
        };
        assert!(fit.ignores("example.com/gpu") && fit.ignores("example.org/gpu"));
        assert!(!fit.ignores("hugepages-2Mi") && !fit.ignores("kubernetes.io/batch-cpu"));
    }

    #[test]
    fn pods_of_units_take_no_place() {
        let owner = serde_json::json!({
            "apiVersion": "v1", "kind": "Node", "name": "n", "uid": "n", "controller": true,
        });
        for (namespace, image, expected) in [
            ("kube-system", "keelson.local/kube-proxy:1", false),
            ("kube-system", "example.com/static:1", true),
            ("default", "keelson.local/kube-proxy:1", true),
        ] {
            let mut node = node_with("n", serde_json::json!({"status": {"allocatable": {"pods": "1"}}}));
            let fields = serde_json::json!({
                "metadata": {"namespace": namespace, "ownerReferences": [owner]},
                "spec": {"containers": [{"name": "c", "image": image}]},
            });
            node.add_pod(pod_with("mirror", "{}", fields).into());
            assert_eq!(is_full(&node), expected, "{namespace} {image}");
        }
    }

    fn score(strategy: ScoringStrategy, resources: [&str; 2]) -> i64 {
        let node = node_with(
            "n",
            serde_json::json!({"status": {"allocatable": {"hugepages-2Mi": "1Gi"}}}),
        );
        let (cluster, columns) = (Cluster::default(), Columns::default());
        let resources = resources
            .map(|name| WeightedResource {
                name: name.into(),
                weight: 1,
            })
            .into();
        let at = NodeView {
            index: 0,
            node: &node,
        };
        Allocation { strategy, resources }.score(&Cycle::new(&cluster, &columns), &pod("p", CPU3).class, at)
    }

    #[test]
    fn mean_of_ratios_is_rounded() {
        let strategy = ScoringStrategy::RequestedToCapacityRatio([(0, 0), (100, 100)].into());
        assert_eq!(score(strategy, ["cpu", "memory"]), 44, "the mean of 75 and 12");
    }

    #[test]
    fn huge_pages_are_scored_only_if_requested() {
        assert_eq!(
            score(ScoringStrategy::LeastAllocated, ["cpu", "hugepages-2Mi"]),
            25
        );
    }

    #[test]
    fn shapes_are_linear_between_points() {
        let shape = [(0, 0), (50, 100), (100, 20)];
        for (at, expected) in [(0, 0), (25, 50), (50, 100), (75, 60), (100, 20), (120, 20)] {
            assert_eq!(along(&shape, at), expected, "{at}");
        }
    }
}
