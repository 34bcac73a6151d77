//! A history as a script, which `tests/system/campaign/histories/replay.sh` runs on real machines.

use std::fmt::Display;

use super::host::Fault;
use super::world::World;
use crate::engine::journal::Position;

#[derive(Clone, Default)]
pub(super) struct Script {
    lines: Vec<String>,
    /// How many kubeadm commands it has, dry runs aside.
    pub commands: u8,
    /// Whether the event began on a whole cluster. Otherwise an earlier fault may have left real machines in another state.
    pub is_predictable: bool,
    /// Where the journal stood when the running command's fault struck.
    pub struck_at: Option<Position>,
}

impl Script {
    pub fn push(&mut self, line: impl Display) {
        self.lines.push(format!("{line}\n"));
    }

    pub fn text(&self) -> String {
        self.lines.concat()
    }

    /// The fault of the command that has just run, as `KIND:STEP:STEPS`, if it struck.
    pub fn take_fault(&mut self, fault: Fault) -> Option<String> {
        let Position { number, steps, .. } = self.struck_at.take()?;
        let kind = match fault {
            Fault::PowerCut(_) => "power",
            Fault::Kill(_) => "kill",
            _ => "writes",
        };
        Some(format!("{kind}:{number}:{}", steps.max(1)))
    }
}

impl World {
    /// Adds a call of one of the replay's functions.
    pub fn note(&mut self, function: &str, node: usize, arguments: impl Display) {
        let line = format!("{function} {} {arguments}", self.machines[node].name);
        self.script.push(line.trim_end());
    }

    /// Adds a command with the result that real machines must have too.
    pub fn note_command(
        &mut self,
        function: &str,
        node: usize,
        fault: Fault,
        is_done: bool,
        arguments: &str,
    ) {
        let fault = self.script.take_fault(fault);
        let expected = match (self.script.is_predictable, is_done) {
            (false, _) => "any",
            // Other functions resume an interrupted command.
            _ if fault.is_some() && function == "run" => "any",
            (true, true) => "succeeds",
            (true, false) => "fails",
        };
        self.script.commands += 1;
        self.note(
            function,
            node,
            format!("{expected} {} {arguments}", fault.as_deref().unwrap_or("none")),
        );
    }
}
