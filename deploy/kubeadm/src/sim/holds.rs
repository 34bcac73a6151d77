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
    /// A unit or an automatism.
    name: &'static str,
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
    /// It draws no random number, so the events of a seed do not depend on it.
    pub fn hold_sometimes(&mut self, node: usize, number: u8) {
        match number {
            1 | 4 => self.keep_unit_off(node, number == 4),
            2 => self.close_api_port(node),
            5 if self.machines[node].is_on => {
                self.machines[node].write(&holds::path(&Layout::default(), holds::FIREWALL), "", 0o644);
                self.expect_hold(node, holds::FIREWALL);
                self.note("hold", node, holds::FIREWALL);
            }
            _ => {}
        }
    }

    pub fn expect_hold(&mut self, node: usize, name: &'static str) {
        self.holds.push(Hold {
            node,
            name,
            has_file: true,
        });
    }

    /// What a backup has as holds, which includes a disabled unit.
    pub fn held_on(&self, node: usize) -> Vec<&'static str> {
        let own = self.holds.iter().filter(|hold| hold.node == node);
        own.map(|hold| hold.name).collect()
    }

    fn keep_unit_off(&mut self, node: usize, has_file: bool) {
        let layout = Layout::default();
        let machine = &mut self.machines[node];
        let is_upgrading = machine.read(&layout.rollback()).is_some();
        if !machine.is_on || is_upgrading {
            return;
        }
        machine.write(&unit_file(&layout, UNIT), "ExecStart=/held\n", 0o644);
        machine.enabled.remove(UNIT);
        machine.stop(UNIT);
        if has_file {
            machine.write(&holds::path(&layout, UNIT), "", 0o644);
        }
        self.holds.push(Hold {
            node,
            name: UNIT,
            has_file,
        });
        self.note(if has_file { "hold_unit" } else { "disable_unit" }, node, UNIT);
    }

    /// A reset removes the units, but not the directory of holds.
    pub fn forget_disabled_unit(&mut self, node: usize) {
        self.holds.retain(|hold| hold.node != node || hold.has_file);
        self.note("forget_disabled_units", node, "");
    }

    pub fn check_holds(&mut self) {
        let undone = self.holds.iter().find(|hold| {
            let machine = &self.machines[hold.node];
            let path = holds::path(&Layout::default(), hold.name);
            machine.enabled.contains(hold.name)
                || machine.starting.contains(hold.name)
                || machine.running.contains_key(hold.name)
                || (hold.has_file && machine.read(&path).is_none())
        });
        if let Some((node, name)) = undone.map(|hold| (hold.node, hold.name)) {
            self.violate(format!("the hold of {name} on machine {node} is undone"));
        }
    }
}
