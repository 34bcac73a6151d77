//! A child process, and whether it has work to do.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// The unit of CPU times in /proc.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// Killed on drop.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub fn start(
        program: &Path,
        directory: &Path,
        flags: &str,
        environment: &[(&str, String)],
    ) -> Result<Self> {
        let name = program.file_name().context("a program has a file name")?;
        let log = directory.join(name).with_extension("log");
        let output = File::options().create(true).append(true).open(&log)?;
        let child = Command::new(program)
            .args(flags.split_whitespace())
            .current_dir(directory)
            .env("GOGC", "400")
            .envs(environment.iter().cloned())
            .stderr(output.try_clone()?)
            .stdout(output)
            .spawn()
            .with_context(|| format!("start {}", program.display()))?;
        Ok(Self { child, log })
    }

    /// The CPU time used so far.
    pub fn cpu_time(&self) -> Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id()))?;
        let (_, fields) = stat.rsplit_once(") ").context("a process's stat has its name")?;
        let user_and_system = fields.split(' ').skip(11).take(2);
        Ok(CLOCK_TICK * user_and_system.map(str::parse::<u32>).sum::<Result<u32, _>>()?)
    }

    /// Whether any thread runs, or waits for a CPU or a disk. Fails if the process has ended.
    pub fn is_busy(&mut self) -> Result<bool> {
        if let Some(status) = self.child.try_wait()? {
            let log = fs::read_to_string(&self.log)?;
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(15)..].join("\n");
            bail!(
                "a program ended with {status}; end of {}:\n{tail}",
                self.log.display()
            );
        }
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id()))?;
        // A thread may end while the directory is read.
        let mut states = threads
            .flatten()
            .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
        Ok(states.any(|stat| {
            stat.rsplit_once(") ")
                .is_some_and(|(_, rest)| rest.starts_with(['R', 'D']))
        }))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
