//! Interrupts a command, and runs it again.

use anyhow::Result;
use futures::FutureExt;

use super::host::{Fault, SimHost};
use super::world::World;
use crate::engine::{Engine, Host, Procedure, journal};
use crate::model::layout::Layout;

impl World {
    /// Whatever the fault, a second run must finish the procedure.
    pub fn complete<P: for<'a> Procedure<SimHost<'a>>>(
        &mut self,
        node: usize,
        procedure: &mut P,
        fault: Fault,
    ) {
        let name = <P as Procedure<SimHost<'static>>>::NAME;
        self.complete_command(node, name, fault, |host| {
            let engine = Engine::without_lock(host, &Layout::default(), false);
            engine.run::<P>(procedure).now_or_never().unwrap()
        });
    }

    /// As [`Self::complete`], for a command that runs the procedure `name` and starts each time from what is on disk.
    pub fn complete_command(
        &mut self,
        node: usize,
        name: &str,
        fault: Fault,
        mut command: impl FnMut(&SimHost<'_>) -> Result<()>,
    ) {
        let layout = Layout::default();
        for (fault, outcome) in [(fault, "done"), (Fault::None, "resumed")] {
            let host = SimHost::new(self, node, fault);
            let result = command(&host);
            // These commands refuse a machine whose record says that it is set up.
            let is_set_up = ["init", "join", "restore"].contains(&name)
                && host.exists(&layout.record())
                && !is_unfinished(&host);
            let has_journal = host.exists(&journal::path(&layout, name));
            let is_finished = (result.is_ok() || is_set_up) && !has_journal;
            if is_set_up && has_journal {
                self.violate(format!(
                    "the {name} is done, but its journal says to run it again"
                ));
            }
            self.log.push(format!(
                "machine {node}: {name}, fault {fault:?}: {:?}",
                result.map_err(|error| format!("{error:#}"))
            ));
            if is_finished {
                return self.outcomes.push(format!("{name}: {outcome}"));
            }
            if matches!(fault, Fault::PowerCut(_)) {
                self.machines[node].boot();
                self.settle();
            }
        }
        self.violate(format!("the {name} cannot be resumed"));
    }
}

pub(super) fn is_unfinished(host: &SimHost<'_>) -> bool {
    host.exists(&Layout::default().record()) && host.machine().settings().unfinished.is_some()
}
