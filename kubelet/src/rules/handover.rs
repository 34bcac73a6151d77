//! Decides whether a pod must wait for one that is leaving the node.
//!
//! The scheduler and admission give a force-deleted or preempted pod's resources to others at once, although its
//! containers take time to stop. Pods that are leaving never wait, so no wait is circular.

use crate::rules::admission::{self, HostPort};
use crate::rules::pod;
use k8s_openapi::api::core::v1::Pod;
use std::collections::BTreeSet;

/// A pod that has to go, and may still have running containers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Leaving {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    pub ports: Vec<HostPort>,
    /// The API shows the pod as gone or ended. Until then, others may share its volumes and claims.
    pub is_written_off: bool,
}

impl Leaving {
    pub(crate) fn of(pod: &Pod, is_written_off: bool) -> Self {
        Self {
            uid: pod::uid(pod).into(),
            namespace: pod::namespace(pod).into(),
            name: pod::name(pod).into(),
            ports: admission::host_ports(pod),
            is_written_off,
        }
    }

    pub(crate) fn has_name_of(&self, pod: &Pod) -> bool {
        self.namespace == pod::namespace(pod) && self.name == pod::name(pod)
    }
}

/// The uids of the pods that have something in common with a new pod.
#[derive(Default)]
pub(crate) struct Sharers {
    pub cpus: BTreeSet<String>,
    pub memory: BTreeSet<String>,
    pub volumes: BTreeSet<String>,
    pub claims: BTreeSet<String>,
}

/// Why `pod` cannot start yet. The other pod may be another tenant's, so only its uid is named.
pub(crate) fn obstacle(pod: &Pod, leaving: &[Leaving], sharers: &Sharers) -> Option<String> {
    let ports = admission::host_ports(pod);
    let mut others = leaving.iter().filter(|old| old.uid != pod::uid(pod));
    others.find_map(|old| {
        let what = if let Some((_, protocol, number)) = admission::first_conflict(&ports, &old.ports) {
            format!("the host port {number}/{protocol}")
        } else if sharers.cpus.contains(&old.uid) {
            "this pod's exclusive CPUs".into()
        } else if sharers.memory.contains(&old.uid) {
            "this pod's pinned memory".into()
        } else if !old.is_written_off {
            return None;
        } else if sharers.volumes.contains(&old.uid) {
            "one of this pod's volumes".into()
        } else if sharers.claims.contains(&old.uid) {
            "one of this pod's ResourceClaims".into()
        } else if old.has_name_of(pod) {
            "this pod's name".into()
        } else {
            return None;
        };
        let uid = &old.uid;
        Some(format!(
            "The earlier pod with UID {uid} has not stopped yet, and still has {what}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(uid: &str, name: &str, port: i32) -> Pod {
        let container = json!({"name": "c", "ports": [{"containerPort": 80, "hostPort": port}]});
        let pod = json!({"metadata": {"uid": uid, "name": name}, "spec": {"containers": [container]}});
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn waits_only_for_what_the_leaving_pod_cannot_share() {
        // What the pods have in common, and whether that matters before and after the old one is written off.
        for (common, expected) in [
            ("nothing", [false, false]),
            ("port", [true, true]),
            ("cpu", [true, true]),
            ("memory", [true, true]),
            ("volume", [false, true]),
            ("claim", [false, true]),
            ("name", [false, true]),
        ] {
            let sharing = |kind: &str| BTreeSet::from_iter((kind == common).then(|| "old".to_owned()));
            let sharers = Sharers {
                cpus: sharing("cpu"),
                memory: sharing("memory"),
                volumes: sharing("volume"),
                claims: sharing("claim"),
            };
            let name = if common == "name" { "a" } else { "b" };
            let new = pod("new", name, if common == "port" { 80 } else { 81 });
            let waits = [false, true].map(|is_written_off| {
                let leaving = [Leaving::of(&pod("old", "a", 80), is_written_off)];
                obstacle(&new, &leaving, &sharers).is_some()
            });
            assert_eq!(waits, expected, "{common}");
            assert_eq!(obstacle(&new, &[], &sharers), None);
        }
    }
}
