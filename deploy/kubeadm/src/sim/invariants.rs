//! What must hold after every change: nothing is lost or reconfigured unasked, and units can read their files.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::Value;

use super::service::Service;
use super::world::World;
use crate::model::cluster::Cluster;

/// Values by JSON pointer.
pub(super) type Leaves = BTreeMap<String, Value>;

/// What the operator relies on.
#[derive(Clone, Default)]
pub(super) struct Expected {
    pub objects: BTreeSet<String>,
    /// The objects whose manifests the operator has deleted since the last restore.
    pub released: BTreeSet<String>,
    /// The backup files of each node.
    pub backups: Vec<(usize, String)>,
    /// The first settings: as given to `init`, and as read back from the API.
    pub settings: Rc<[Leaves; 2]>,
    /// The settings that the operator has asked to change.
    pub changed: BTreeSet<&'static str>,
}

pub(super) fn leaves(cluster: &Cluster) -> Leaves {
    let (mut found, mut open) = (Leaves::new(), vec![(String::new(), serde_json::json!(cluster))]);
    while let Some((pointer, value)) = open.pop() {
        match value {
            Value::Null => {}
            Value::Object(fields) => open.extend(
                fields
                    .into_iter()
                    .map(|(name, field)| (format!("{pointer}/{name}"), field)),
            ),
            leaf => _ = found.insert(pointer, leaf),
        }
    }
    found
}

impl World {
    pub fn allow_change(&mut self, pointer: &'static str) {
        if self.expected.changed.insert(pointer) {
            self.script.push(format_args!("allow_change {pointer}"));
        }
    }

    pub fn check_data(&mut self) {
        self.check_withdrawals();
        let (expected, stored) = (&self.expected, &self.stores[&self.store_id].objects);
        let object = expected
            .objects
            .difference(stored)
            .find(|name| !expected.released.contains(*name));
        let backup = expected
            .backups
            .iter()
            .find(|(node, path)| !self.machines[*node].files.contains_key(path));
        if let Some(name) = object.or(backup.map(|(_, path)| path)) {
            self.violate(format!("{name} is gone"));
        }
    }

    pub fn check_settings(&mut self, cluster: &Cluster) {
        let (now, first) = (leaves(cluster), self.expected.settings.clone());
        let is_unasked = |pointer: &&String| {
            first.iter().all(|first| first.get(*pointer) != now.get(*pointer))
                && !self.expected.changed.contains(pointer.as_str())
        };
        if let Some(pointer) = first[0].keys().chain(now.keys()).find(is_unasked) {
            self.violate(format!(
                "the setting {pointer} has changed to {:?}",
                now.get(pointer)
            ));
        }
    }

    pub fn check_access(&mut self, node: usize, unit: &str, service: &Service) {
        if let Some(path) = self.machines[node].unreadable(service) {
            self.violate(format!(
                "{unit} on {} cannot read {path}",
                self.machines[node].name
            ));
        }
    }

    /// Compares with the voters before a command's change. One or two cannot keep their quorum through a restart.
    pub fn check_quorum(&mut self, (up_before, all_before): (usize, usize)) {
        let (up, all) = self.voters(self.store_id);
        if 2 * up_before > all_before && 2 * up <= all && (all > 2 || all != all_before) {
            self.violate(format!(
                "the command cost the quorum: {up} of {all} voters are up"
            ));
        }
    }

    /// Why a node does not work, if it does not.
    pub fn problem(&self, node: usize) -> Option<String> {
        let machine = &self.machines[node];
        if let Some(unit) = machine
            .units()
            .into_iter()
            .find(|unit| !machine.running.contains_key(*unit))
        {
            return Some(format!("{unit} does not run"));
        }
        let listed = self.stores[&self.store_id].control_nodes.get(&machine.name);
        let is_voter = machine.member.is_none_or(|id| !self.members[&id].is_learner);
        let serves =
            self.api(node).ok() == Some(self.store_id) && listed.is_some_and(|at| at.ip() == machine.address);
        (machine.is_control && !(is_voter && serves))
            .then(|| "it does not serve as a control node".to_owned())
    }
}
