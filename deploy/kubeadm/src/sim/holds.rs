//! The operator's holds, and the invariant that no later step undoes one.
//!
//! Simulated agents run no add-ons, so the held unit is one that only commands could start, as a rollback would.

use super::machine::Machine;
use super::world::World;
use crate::host::services::unit_file;
use crate::model::addons::optional;
use crate::model::holds::{self, UnitFacts};
use crate::model::layout::Layout;

const UNIT: &str = optional::INGRESS.unit;

#[derive(Clone)]
pub(super) struct Hold {
    node: usize,
    /// Whether it has a file in the directory of holds. Otherwise the unit is only disabled.
    has_file: bool,
}

impl Machine {
    /// kubeadm disables no add-on here, so only the other units can be pending.
    pub fn is_held(&self, unit: &str) -> bool {
        let layout = Layout::default();
        let facts = UnitFacts {
            has_hold: self.read(&holds::path(&layout, unit)).is_some(),
            is_masked: false,
            is_disabled: !self.enabled.contains(unit),
            is_pending: unit != UNIT,
        };
        facts.is_held()
    }
}

impl World {
    /// Before the second and the fifth event. It draws no random number, so the events of a seed do not depend on it.
    pub fn hold_sometimes(&mut self, node: usize, number: u8) {
        let (layout, has_file) = (Layout::default(), number == 4);
        let machine = &mut self.machines[node];
        let is_upgrading = machine.read(&layout.rollback()).is_some();
        if !(number == 1 || has_file) || !machine.is_on || is_upgrading {
            return;
        }
        machine.write(&unit_file(&layout, UNIT), "ExecStart=/held\n", 0o644);
        machine.enabled.remove(UNIT);
        machine.stop(UNIT);
        if has_file {
            machine.write(&holds::path(&layout, UNIT), "", 0o644);
        }
        self.holds.push(Hold { node, has_file });
        self.note(if has_file { "hold_unit" } else { "disable_unit" }, node, UNIT);
    }

    /// A reset removes the units, but not the directory of holds.
    pub fn forget_disabled_unit(&mut self, node: usize) {
        self.holds.retain(|hold| hold.node != node || hold.has_file);
        self.note("forget_disabled_units", node, "");
    }

    pub fn check_holds(&mut self) {
        let path = holds::path(&Layout::default(), UNIT);
        let undone = self.holds.iter().find(|hold| {
            let machine = &self.machines[hold.node];
            machine.enabled.contains(UNIT)
                || machine.starting.contains(UNIT)
                || machine.running.contains_key(UNIT)
                || (hold.has_file && machine.read(&path).is_none())
        });
        if let Some(node) = undone.map(|hold| hold.node) {
            self.violate(format!("the hold of {UNIT} on machine {node} is undone"));
        }
    }
}
