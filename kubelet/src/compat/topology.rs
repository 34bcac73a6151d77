//! The earlier description of a machine's CPUs.

use crate::compat::file::KubeletConfiguration;
use crate::settings::cpu_policy::Policy;
use crate::settings::file::Error;
use crate::system::numa::{Layout, Node};
use crate::system::topology::{CpuSet, read_list};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

/// The online CPUs, by physical core and by domain: the part of a socket that is in one NUMA node.
#[derive(Clone, Debug)]
#[deprecated(since = "0.4.0")]
pub struct Topology {
    pub cores: BTreeSet<CpuSet>,
    pub domains: Vec<CpuSet>,
}

impl Topology {
    #[deprecated(since = "0.4.0")]
    pub fn read(sysfs: &Path) -> io::Result<Self> {
        let online = read_list(&sysfs.join("online"))?;
        let (mut cores, mut domains) = (BTreeSet::new(), BTreeMap::<_, CpuSet>::new());
        for cpu in &online {
            let dir = sysfs.join(format!("cpu{cpu}"));
            cores.insert(&read_list(&dir.join("topology/thread_siblings_list"))? & &online);
            let socket = fs::read_to_string(dir.join("topology/physical_package_id"))?;
            let mut names = fs::read_dir(&dir)?.flatten().map(|entry| entry.file_name());
            let node = names.find(|name| name.to_string_lossy().starts_with("node"));
            domains.entry((socket, node)).or_default().insert(*cpu);
        }
        Ok(Topology {
            cores,
            domains: domains.into_values().collect(),
        })
    }

    #[deprecated(since = "0.4.0")]
    pub fn all(&self) -> CpuSet {
        self.layout().all_cpus()
    }

    #[deprecated(since = "0.4.0")]
    pub fn threads_per_core(&self) -> usize {
        self.layout().threads_per_core()
    }

    /// The CPUs of the cores that are entirely in `free`.
    #[deprecated(since = "0.4.0")]
    pub fn whole_cores(&self, free: &CpuSet) -> CpuSet {
        self.layout().whole_cores(free)
    }

    /// Chooses up to `count` of `free`, in as few domains and cores as possible.
    #[deprecated(since = "0.4.0")]
    pub fn take(&self, free: &CpuSet, count: usize) -> CpuSet {
        self.layout().pack(free, count, false)
    }

    /// Each domain becomes a socket and a NUMA node.
    fn layout(&self) -> Layout {
        let node = |cpus: &CpuSet| Node {
            cpus: cpus.clone(),
            ..Node::default()
        };
        Layout {
            nodes: (0..).zip(self.domains.iter().map(node)).collect(),
            sockets: self.domains.clone(),
            caches: self.domains.clone(),
            cores: self.cores.clone(),
        }
    }
}

impl Policy {
    /// `reserved_milli` is the CPU amount of `systemReserved` and `kubeReserved`.
    #[deprecated(since = "0.4.0")]
    pub fn new(file: &KubeletConfiguration, reserved_milli: i64, topology: Topology) -> Result<Self, Error> {
        Self::on(&file.live(), reserved_milli, topology.layout())
    }
}
