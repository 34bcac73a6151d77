//! The resource that runs short on a bad day. It is confined to the test host.
//!
//! Files are on a small tmpfs, and memory is charged to `kubepods`, whose limit is what the kubelet does not reserve.
//! Pods have real processes, but the node's count is a file that covers `/proc/loadavg`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::{Value, json};

use super::plan::{Day, THRESHOLD};
use crate::host::{FILES, KUBELET_ROOT, shell};

const IMAGE_FS: &str = "/run/differential/images";
const LOADAVG: &str = "/run/differential/loadavg";
/// Room for the kubelet's own files, and for the 16 MiB that Keelson's sets aside.
const OVERHEAD_BYTES: u64 = 20 << 20;
const OVERHEAD_INODES: u64 = 1000;
/// The holder that belongs to no pod.
const FOREIGN: &str = "foreign";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Resource {
    Disk,
    Inodes,
    Memory,
    Pids,
}

impl Resource {
    /// Half of it is more than the kubelet's own files, or the error of a cgroup's counter.
    pub fn unit(self) -> u64 {
        match self {
            Self::Disk => 1 << 20,
            Self::Inodes => 400,
            Self::Memory => 8 << 20,
            Self::Pids => 2,
        }
    }

    pub fn is_files(self) -> bool {
        matches!(self, Self::Disk | Self::Inodes)
    }
}

pub struct Pool {
    resource: Resource,
    capacity: u64,
    /// The mount point of images and writable layers.
    pub layers: &'static str,
    held: BTreeMap<String, Holding>,
}

struct Holding {
    amount: u64,
    directory: PathBuf,
    processes: Vec<Child>,
}

impl Pool {
    /// Prepares the host before the kubelet starts.
    pub fn new(day: &Day) -> Result<Self> {
        let pool = Self {
            resource: day.resource,
            capacity: day.capacity() * day.resource.unit(),
            layers: if day.has_image_fs { IMAGE_FS } else { KUBELET_ROOT },
            held: BTreeMap::new(),
        };
        if day.has_image_fs {
            shell(&format!("mkdir {IMAGE_FS}; mount -t tmpfs tmpfs {IMAGE_FS}"))?;
        }
        let (capacity, layers) = (pool.capacity, pool.layers);
        match day.resource {
            Resource::Disk => shell(&format!(
                "mount -o remount,size={} {layers}",
                capacity + OVERHEAD_BYTES
            ))?,
            Resource::Inodes => shell(&format!(
                "mount -o remount,nr_inodes={} {layers}",
                capacity + OVERHEAD_INODES
            ))?,
            Resource::Memory => {}
            Resource::Pids => shell(&format!("touch {LOADAVG}; mount --bind {LOADAVG} /proc/loadavg"))?,
        }
        pool.publish_pids()?;
        Ok(pool)
    }

    /// The kubelet's threshold and reservation.
    pub fn configure(&self, day: &Day, settings: &mut Value) -> Result<()> {
        let disk = if day.has_image_fs { "imagefs" } else { "nodefs" };
        let signal = match self.resource {
            Resource::Disk => format!("{disk}.available"),
            Resource::Inodes => format!("{disk}.inodesFree"),
            Resource::Memory => "memory.available".into(),
            Resource::Pids => "pid.available".into(),
        };
        let kind = if day.is_soft {
            "evictionSoft"
        } else {
            "evictionHard"
        };
        settings[kind][&signal] = json!(self.threshold().to_string());
        if day.is_soft {
            settings["evictionSoftGracePeriod"][&signal] = json!("5s");
            settings["evictionMaxPodGracePeriod"] = json!(3);
        }
        if self.resource == Resource::Memory {
            let reserved = first_number("/proc/meminfo")? * 1024 - self.capacity;
            settings["systemReserved"]["memory"] = json!((reserved / 2).to_string());
            settings["kubeReserved"]["memory"] = json!((reserved / 2).to_string());
        }
        Ok(())
    }

    fn threshold(&self) -> u64 {
        THRESHOLD * self.resource.unit()
    }

    fn available(&self) -> Result<u64> {
        let files = nix::sys::statvfs::statvfs(self.layers)?;
        Ok(match self.resource {
            Resource::Disk => files.blocks_available() * files.fragment_size(),
            Resource::Inodes => files.files_free(),
            Resource::Memory => {
                let pods = cgroup("memory", "/kubepods");
                let used = first_number(&format!("{pods}/memory.current"))
                    .or_else(|_| first_number(&format!("{pods}/memory.usage_in_bytes")))?;
                self.capacity.saturating_sub(used)
            }
            Resource::Pids => self.capacity - self.held.values().map(|it| it.amount).sum::<u64>(),
        })
    }

    pub fn is_short(&self) -> Result<bool> {
        Ok(self.available()? < self.threshold())
    }

    /// Takes so much that freeing `missing` units ends the shortage, with half a unit to spare.
    pub fn begin_shortage(&mut self, missing: u64) -> Result<()> {
        let unit = self.resource.unit();
        let left = self.threshold() - missing * unit + unit / 2;
        let amount = self.available()?.checked_sub(left).context("short too early")?;
        let parent = (self.resource == Resource::Memory).then_some("/kubepods");
        self.take(FOREIGN, amount, None, parent)
    }

    pub fn end_shortage(&mut self) -> Result<()> {
        self.free(FOREIGN)
    }

    pub fn held(&self, holder: &str) -> u64 {
        self.held.get(holder).map_or(0, |it| it.amount)
    }

    /// Does nothing if the holder has its share already. Memory and processes go below the cgroup `parent`.
    pub fn take(
        &mut self,
        holder: &str,
        amount: u64,
        volume: Option<&str>,
        parent: Option<&str>,
    ) -> Result<()> {
        if amount == 0 || self.held.contains_key(holder) {
            return Ok(());
        }
        let place = if self.resource.is_files() {
            self.layers
        } else {
            FILES
        };
        let directory = Path::new(volume.unwrap_or(place)).join(holder);
        fs::create_dir(&directory)?;
        let allocate = format!("fallocate -l {amount} {}/data", directory.display());
        let members = |controller, parent| {
            let group = cgroup(controller, &format!("{parent}/{holder}"));
            fs::create_dir_all(&group).map(|()| format!("{group}/cgroup.procs"))
        };
        let mut processes = Vec::new();
        match (self.resource, parent) {
            (Resource::Disk, _) => shell(&allocate)?,
            (Resource::Inodes, _) => {
                (1..amount).try_for_each(|name| fs::write(directory.join(name.to_string()), ""))?
            }
            // The pages of a tmpfs stay charged to the cgroup of their writer.
            (Resource::Memory, Some(parent)) => shell(&format!(
                "echo $$ > {}; exec {allocate}",
                members("memory", parent)?
            ))?,
            (Resource::Pids, Some(parent)) => {
                for _ in 0..amount {
                    let process = Command::new("sleep").arg("86400").spawn()?;
                    fs::write(members("pids", parent)?, process.id().to_string())?;
                    processes.push(process);
                }
            }
            (_, None) => {}
        }
        self.held.insert(
            holder.into(),
            Holding {
                amount,
                directory,
                processes,
            },
        );
        self.publish_pids()
    }

    pub fn free(&mut self, holder: &str) -> Result<()> {
        let Some(holding) = self.held.remove(holder) else {
            return Ok(());
        };
        fs::remove_dir_all(holding.directory)?;
        for mut process in holding.processes {
            process.kill()?;
            process.wait()?;
        }
        self.publish_pids()
    }

    fn publish_pids(&self) -> Result<()> {
        if self.resource == Resource::Pids {
            let most =
                first_number("/proc/sys/kernel/pid_max")?.min(first_number("/proc/sys/kernel/threads-max")?);
            // One write of a fixed length, so that no reader finds the file empty.
            let line = format!("0.00 0.00 0.00 1/{:<10} 1\n", most - self.available()?);
            fs::File::options()
                .write(true)
                .open(LOADAVG)?
                .write_all_at(line.as_bytes(), 0)?;
        }
        Ok(())
    }
}

fn cgroup(controller: &str, path: &str) -> String {
    match Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        true => format!("/sys/fs/cgroup{path}"),
        false => format!("/sys/fs/cgroup/{controller}{path}"),
    }
}

fn first_number(path: &str) -> Result<u64> {
    let text = fs::read_to_string(path).with_context(|| format!("read {path}"))?;
    let number = text.split_whitespace().find_map(|word| word.parse().ok());
    number.with_context(|| format!("no number in {path}"))
}
