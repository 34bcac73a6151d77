//! NodeResourcesBalancedAllocation: prefers nodes on which the pod evens out the use of cpu and memory.

use smallvec::SmallVec;

use super::node_resources_fit::is_optional;
use super::{Cycle, MAX_NODE_SCORE, Made, NodeView, Row, Scope, Score};
use crate::framework::args::WeightedResource;
use crate::model::class::Requirements;

pub(super) const ROW: Row = Row {
    name: "NodeResourcesBalancedAllocation",
    weight: 1,
    scope: Scope::Node,
    make: |args| {
        let plugin = BalancedAllocation {
            resources: args.balanced_resources.clone(),
        };
        Made {
            filter: None,
            score: Some(Box::new(plugin)),
        }
    },
    hint: |_, _| false,
};

struct BalancedAllocation {
    resources: Vec<WeightedResource>,
}

impl Score for BalancedAllocation {
    /// From 50 to 100, and 75 if the pod leaves the balance as it is. A pod that requests nothing scores 0.
    fn score(&self, _: &Cycle, pod: &Requirements, at: NodeView) -> i64 {
        let names = self.resources.iter().map(|r| &*r.name);
        if names.clone().all(|name| pod.request.get(name) == 0) {
            return 0;
        }
        let (mut before, mut after) = (Fractions::new(), Fractions::new());
        for name in names {
            let (asked, has) = (pod.request.get(name), at.node.allocatable.get(name));
            if has > 0 && (asked > 0 || !is_optional(name)) {
                let used = at.node.requested.get(name);
                let fraction = |amount: i64| (amount as f64 / has as f64).min(1.0);
                before.push(fraction(used));
                after.push(fraction(used.saturating_add(asked)));
            }
        }
        let half = MAX_NODE_SCORE / 2;
        half + (half + balance(&after) - balance(&before)) / 2
    }
}

type Fractions = SmallVec<[f64; 4]>;

/// 100 less the standard deviation in percent.
fn balance(fractions: &[f64]) -> i64 {
    let deviation = match fractions {
        [] => 0.0,
        // Exact, where the square root could round across a whole percent.
        [one, other] => (one - other).abs() / 2.0,
        _ => {
            let count = fractions.len() as f64;
            let mean = fractions.iter().sum::<f64>() / count;
            (fractions.iter().map(|f| (f - mean).powi(2)).sum::<f64>() / count).sqrt()
        }
    };
    ((1.0 - deviation) * MAX_NODE_SCORE as f64) as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::cluster::Cluster;
    use crate::framework::args::Args;
    use crate::framework::columns::Columns;
    use crate::testing::{node, placed, pod};

    #[test]
    fn scores_the_change_of_the_balance() {
        let (cluster, columns) = (Cluster::default(), Columns::default());
        let score = (ROW.make)(&Args::default()).score.unwrap();
        let spec =
            |request| format!(r#"{{"containers":[{{"name":"c","resources":{{"requests":{request}}}}}]}}"#);
        for (used, request, expected) in [
            ("{}", r#"{"cpu":"2","memory":"4Gi"}"#, 75),
            ("{}", r#"{"cpu":"4"}"#, 50),
            ("{}", r#"{"cpu":"1","memory":"4Gi"}"#, 68),
            (r#"{"memory":"8Gi"}"#, r#"{"cpu":"4"}"#, 100),
            (r#"{"cpu":"2"}"#, r#"{"cpu":"1","memory":"2Gi"}"#, 75),
            ("{}", "{}", 0),
        ] {
            let mut node = node("n", "{}");
            node.add_pod(placed("used", "n", &spec(used)));
            let at = NodeView {
                index: 0,
                node: &node,
            };
            let scored = score.score(
                &Cycle::new(&cluster, &columns),
                &pod("p", &spec(request)).class,
                at,
            );
            assert_eq!(scored, expected, "{request} on {used}");
        }
    }
}
