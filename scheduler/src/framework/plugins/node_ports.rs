//! NodePorts: host ports are free on the node.

use super::{Cycle, Filter, Made, NodeView, Row, Scope, Verdict};
use crate::model::class::Requirements;
use crate::model::hint::Change;
use crate::model::terms::HostPort;

pub(super) const ROW: Row = Row {
    name: "NodePorts",
    weight: 0,
    scope: Scope::Node,
    make: |_| Made {
        filter: Some(Box::new(NodePorts)),
        score: None,
    },
    hint: |change, pod| match change {
        Change::NodeAdded(_) => true,
        Change::PodRemoved { class, .. } => HostPort::any_conflict(&class.host_ports, &pod.host_ports),
        _ => false,
    },
};

struct NodePorts;

impl Filter for NodePorts {
    fn filter(&self, _: &Cycle, pod: &Requirements, at: NodeView) -> Verdict {
        let mut taken = at.node.pods.iter().map(|other| &other.class.host_ports);
        if !pod.host_ports.is_empty()
            && !at.node.ports.is_empty()
            && taken.any(|taken| HostPort::any_conflict(taken, &pod.host_ports))
        {
            return Verdict::unschedulable("node(s) didn't have free ports for the requested pod ports");
        }
        Verdict::Fit
    }
}
