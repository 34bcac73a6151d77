//! Counts the instructions of servers with callgrind. The kernel's are left out, and a busy machine barely changes the count.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::plane::PerProcess;
use crate::processes::succeed;

/// Callgrind instruments the program only during a [`Count`], which keeps the preparation short.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new("valgrind");
    command.args(["-q", "--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes"]);
    command.arg("--callgrind-out-file=callgrind.%p").arg(program);
    command
}

pub struct Count {
    pids: Vec<u32>,
    /// The working directory of the processes.
    dir: PathBuf,
}

impl Count {
    pub fn start(pids: Vec<u32>, dir: &Path) -> anyhow::Result<Self> {
        pids.iter().try_for_each(|pid| tell(*pid, "instrumentation on"))?;
        let dir = dir.to_owned();
        Ok(Self { pids, dir })
    }

    /// Ends the count, and returns the millions of instructions per operation.
    pub fn finish(self, operations: usize) -> anyhow::Result<PerProcess> {
        let each = |pid: &u32| {
            tell(*pid, "dump")?;
            tell(*pid, "instrumentation off")?;
            Ok(self.take_dump(*pid)? / 1e6 / operations as f64)
        };
        self.pids.iter().map(each).collect()
    }

    fn take_dump(&self, pid: u32) -> anyhow::Result<f64> {
        let prefix = format!("callgrind.{pid}.");
        let mut files = std::fs::read_dir(&self.dir)?.flatten();
        let file = files.find(|file| file.file_name().to_string_lossy().starts_with(&prefix));
        let file = file.context("callgrind wrote no dump")?.path();
        let text = std::fs::read_to_string(&file)?;
        std::fs::remove_file(file)?;
        let total = text.lines().find_map(|line| line.strip_prefix("totals: "));
        Ok(total.context("callgrind's dump has no total")?.trim().parse()?)
    }
}

fn tell(pid: u32, command: &str) -> anyhow::Result<()> {
    succeed(
        Command::new("vgdb")
            .arg(format!("--pid={pid}"))
            .args(command.split(' ')),
    )
}
