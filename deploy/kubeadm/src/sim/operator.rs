//! The operator who mends a cluster by the manual, and ends each history with a reboot of every node.

use super::command::Command;
use super::host::Fault;
use super::world::World;
use crate::commands::repair::Goal;
use crate::model::rotation::Phase;

/// A repair may have to wait for that of another node.
const ROUNDS_MAX: usize = 4;

impl World {
    /// What the manual tells the operator to run on a node.
    pub fn remedy(&self, node: usize) -> Option<Command> {
        let (machine, settings) = (&self.machines[node], self.machines[node].settings());
        let (survivors, listed) = (
            self.control_nodes().len(),
            &self.stores[&self.store_id].control_nodes,
        );
        let address = Command::Repair(Goal::Address(machine.address));
        if settings.node.address != machine.address {
            return Some(address);
        }
        if machine.is_control && survivors == 1 && listed.len() > 1 {
            return Some(Command::Repair(Goal::Quorum { force: false }));
        }
        let member = self.member_on_disk(node).map(|id| &self.members[&id]);
        if settings.has_store() && member.is_none_or(|member| member.is_removed || member.is_learner) {
            return Some(Command::Repair(Goal::Member {
                from: None,
                force: false,
            }));
        }
        if machine.read(&settings.layout.rollback()).is_some() {
            return Some(Command::Rollback);
        }
        let unfinished = self.unfinished(node).pop().map(|command| match command {
            // The node that it copied from may have moved since. The error then names this command.
            Command::Repair(Goal::Member { force, .. }) => {
                Command::Repair(Goal::Member { from: None, force })
            }
            other => other,
        });
        // This repair starts every unit that an earlier one has stopped.
        self.problem(node).map(|_| address).or(unfinished)
    }

    /// Finds out whether every node works and has nothing unfinished. Real machines must then be healthy.
    pub fn check_whole(&mut self) {
        let works = |node: usize| self.machines[node].is_on && self.remedy(node).is_none();
        self.script.is_predictable = self.nodes().into_iter().all(works);
        self.script.push(if self.script.is_predictable {
            "expect_whole"
        } else {
            "check_data"
        });
    }

    pub fn boot(&mut self, node: usize) {
        self.note("boot", node, "");
        self.machines[node].boot();
        self.settle();
    }

    pub fn mend(&mut self) {
        if self.script.is_predictable {
            return;
        }
        self.log.push("The operator repairs the cluster".to_owned());
        self.release = "first".into();
        for node in self.nodes() {
            if !self.machines[node].is_on {
                self.boot(node);
            }
        }
        self.run_agents();
        for node in self.nodes().repeat(ROUNDS_MAX) {
            if let Some(remedy) = self.remedy(node) {
                // On real machines, the operator has only the product's own advice.
                _ = self.attempt(node, remedy, Fault::None, false);
            }
        }
        self.require_whole();
    }

    pub fn finish(&mut self) {
        self.mend();
        let first = self.control_nodes()[0];
        if self.violation.is_none() && self.machines[first].keys.unfinished.is_some() {
            self.rotate(first, Phase::Distrust, Fault::None);
        }
        self.script.push("reboot_all");
        self.machines.iter_mut().for_each(|machine| machine.boot());
        self.settle();
        self.run_agents();
        self.check_holds();
        self.require_whole();
        self.check_data();
    }

    fn require_whole(&mut self) {
        self.check_whole();
        if !self.script.is_predictable {
            let states = self
                .nodes()
                .into_iter()
                .map(|node| (node, self.problem(node), self.remedy(node)));
            self.violate(format!("the cluster is stranded: {:?}", Vec::from_iter(states)));
        }
    }
}
