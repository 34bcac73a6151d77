//! What a reset does, decided from what is on the machine.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::engine::Plan;

#[derive(Clone, Default)]
pub(crate) struct Facts {
    /// Whether the node is a control node that gives up its data.
    pub leaves_store: bool,
    /// Whether there are files of a node, and the phase that removes them is not skipped.
    pub cleans_up: bool,
    /// Whether the node got far enough to have made rules, a bridge or cgroups.
    pub has_started: bool,
    /// Whether another node runs in this network namespace, and so uses those.
    pub has_neighbour: bool,
    pub has_opened_firewall: bool,
    pub directories: Vec<PathBuf>,
    /// Backups, volumes and the like, wherever they are.
    pub precious: Vec<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) enum Step {
    LeaveStore,
    StopKubelet,
    StopUnits,
    RemovePods,
    RemoveUnits,
    Unmount,
    RemoveNetwork,
    RemoveCgroups,
    CloseFirewall,
    Delete {
        directory: PathBuf,
        except: Vec<PathBuf>,
    },
    RemoveConfiguration,
}

pub(crate) fn plan(facts: &Facts) -> Plan<Step> {
    let mut plan = Plan::new();
    if facts.leaves_store {
        plan.prepare(Step::LeaveStore);
    }
    if !facts.cleans_up {
        return plan;
    }
    // A CNI plugin may need the API to remove a pod. Beside another node, the supervisor must not start our units.
    let stop = if facts.has_neighbour {
        Step::StopUnits
    } else {
        Step::StopKubelet
    };
    plan.then(stop).progress("Stopping the kubelet service");
    plan.then(Step::RemovePods)
        .progress("Removing the pods of this machine");
    plan.then(Step::RemoveUnits);
    plan.then(Step::Unmount).progress("Unmounting the pods' volumes");
    if facts.has_started && !facts.has_neighbour {
        plan.then(Step::RemoveNetwork)
            .progress("Removing Keelson's nftables rules, routes, bridge and CNI configuration");
        plan.then(Step::RemoveCgroups);
    }
    if facts.has_opened_firewall {
        plan.then(Step::CloseFirewall);
    }
    for directory in facts.directories.iter().cloned() {
        let except = Vec::from_iter(
            facts
                .precious
                .iter()
                .filter(|path| path.starts_with(&directory))
                .cloned(),
        );
        let line = format!("Deleting {}", contents(&directory, &except));
        plan.then(Step::Delete { directory, except }).progress(line);
    }
    plan.then(Step::RemoveConfiguration);
    plan
}

fn contents(directory: &std::path::Path, except: &[PathBuf]) -> String {
    match except {
        [] => directory.display().to_string(),
        _ => format!("{}, but not {except:?}", directory.display()),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaveStore => "remove this node's store member",
            Self::StopKubelet => "stop the agent and the kubelet",
            Self::StopUnits => "stop the units",
            Self::RemovePods => "remove the pods",
            Self::RemoveUnits => "remove the units",
            Self::Unmount => "unmount the pods' volumes",
            Self::RemoveNetwork => "remove Keelson's rules, routes, bridge and CNI configuration",
            Self::RemoveCgroups => "remove the pods' cgroups",
            Self::CloseFirewall => "remove the rules that kubeadm has added to the firewall",
            Self::Delete { directory, except } => return write!(f, "delete {}", contents(directory, except)),
            Self::RemoveConfiguration => "remove the node's kubeconfigs and record",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_a_network_that_is_this_nodes() {
        let removes = |(has_started, has_neighbour)| {
            let facts = Facts {
                cleans_up: true,
                has_started,
                has_neighbour,
                ..Facts::default()
            };
            plan(&facts).steps().any(|step| *step == Step::RemoveNetwork)
        };
        assert_eq!(
            [(true, false), (false, false), (true, true)].map(removes),
            [true, false, false]
        );
    }
}
