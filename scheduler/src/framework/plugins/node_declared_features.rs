//! NodeDeclaredFeatures: the node's kubelet declares every optional feature that the pod uses.

use super::{Cycle, Filter, Made, NodeView, Row, Scope, Verdict};
use crate::model::class::Requirements;
use crate::model::hint::Change;

pub(super) const ROW: Row = Row {
    name: "NodeDeclaredFeatures",
    weight: 0,
    scope: Scope::Node,
    make: |_| Made {
        filter: Some(Box::new(NodeDeclaredFeatures)),
        score: None,
    },
    hint: |change, _| match change {
        Change::NodeAdded(_) => true,
        Change::NodeUpdated { before, after } => before.features != after.features,
        _ => false,
    },
};

struct NodeDeclaredFeatures;

impl Filter for NodeDeclaredFeatures {
    fn filter(&self, _: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        if pod
            .features
            .iter()
            .all(|needed| at.node.features.iter().any(|declared| declared == needed))
        {
            return Verdict::Fit;
        }
        Verdict::unresolvable("node(s) didn't match Pod's required features")
    }
}
