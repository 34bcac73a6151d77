//! A control plane's working set, as a kubelet counts it: its cgroup's memory, without file pages that are inactive.
//!
//! Beside anonymous memory, that has the kernel's memory for sockets, and the active pages of programs and of the
//! store's files. Pages that were read once stay inactive until memory is short.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

const ROOT: &str = "/sys/fs/cgroup";

/// Dropping it removes the cgroup, whose processes must have ended.
pub struct Cgroup {
    dir: PathBuf,
    is_v2: bool,
}

impl Cgroup {
    pub fn create() -> anyhow::Result<Self> {
        let is_v2 = Path::new(ROOT).join("cgroup.controllers").exists();
        let parent = Path::new(ROOT).join(if is_v2 { "" } else { "memory" });
        let dir = parent.join(format!("bench-{}", std::process::id()));
        fs::create_dir(&dir).context("create a memory cgroup, which needs root")?;
        Ok(Self { dir, is_v2 })
    }

    /// A cached page counts for the cgroup that read it first, so the programs must be read again.
    pub fn evict(programs: &[PathBuf]) -> anyhow::Result<()> {
        programs.iter().try_for_each(|program| {
            Ok(posix_fadvise(
                File::open(program)?,
                0,
                0,
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            )?)
        })
    }

    pub fn add(&self, pid: u32) -> anyhow::Result<()> {
        fs::write(self.dir.join("cgroup.procs"), pid.to_string()).context("enter the cgroup")
    }

    pub fn working_set_mib(&self) -> anyhow::Result<f64> {
        let read = |name| fs::read_to_string(self.dir.join(name));
        let usage = read(if self.is_v2 {
            "memory.current"
        } else {
            "memory.usage_in_bytes"
        })?;
        let statistics = read("memory.stat")?;
        let inactive = statistics
            .lines()
            .find_map(|line| line.strip_prefix("inactive_file "));
        let inactive: f64 = inactive.context("memory.stat has no inactive_file")?.parse()?;
        Ok((usage.trim().parse::<f64>()? - inactive) / f64::from(1 << 20))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}
