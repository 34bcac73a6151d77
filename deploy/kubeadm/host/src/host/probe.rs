//! The means of the status checks: a pod without containers, its traffic, and a trial of the CNI plugins.
//!
//! Everything here blocks. The kernel then keeps the timeouts, so a starved process still finds the answers that came.

pub mod cni;
pub mod guard;
pub mod namespace;
pub mod pod;
pub mod traffic;

use std::process::Command;

use crate::io::process;

/// A health gate has a probe of its own, because the agent may be absent, old or restarting.
#[derive(Clone, Copy)]
pub enum Owner {
    Agent,
    Gate,
}

impl Owner {
    /// The name of its nftables table, and its container ID in the CNI's records.
    fn id(self) -> &'static str {
        match self {
            Self::Agent => "keelson-probe",
            Self::Gate => "keelson-gate",
        }
    }

    /// Its port on the bridge. keelson-network knows these names.
    fn link(self) -> String {
        self.id().replace('-', ".")
    }
}

/// Runs `ip` or `nft`. The line must consist of constants and parsed values.
fn run(program: &str, line: &str) -> anyhow::Result<String> {
    process::output(&mut command(program, line))
}

fn command(program: &str, line: &str) -> Command {
    let mut command = Command::new(process::find(program).unwrap_or_else(|| program.into()));
    command.args(line.split(' '));
    command
}
