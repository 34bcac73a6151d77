//! CPU lists, the machine's cores and NUMA nodes, and the choice of CPUs that are close to each other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

/// Where the kernel describes the CPUs.
pub const SYSFS: &str = "/sys/devices/system/cpu";

/// Logical CPU numbers.
pub type CpuSet = BTreeSet<u16>;

/// Parses a list such as `0-3,8`.
pub fn parse(list: &str) -> Option<CpuSet> {
    let mut cpus = CpuSet::new();
    for part in list.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let range = first.trim().parse::<u16>().ok()?..=last.trim().parse().ok()?;
        if range.is_empty() {
            return None;
        }
        cpus.extend(range);
    }
    Some(cpus)
}

/// Formats a list for CRI.
pub fn render(cpus: &CpuSet) -> String {
    Vec::from_iter(cpus.iter().map(u16::to_string)).join(",")
}

/// Reads a file that holds a list.
pub fn read_list(path: &Path) -> io::Result<CpuSet> {
    parse(&fs::read_to_string(path)?).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The online CPUs, by physical core and by domain: the part of a socket that is in one NUMA node.
#[derive(Clone, Debug)]
pub struct Topology {
    pub cores: BTreeSet<CpuSet>,
    pub domains: Vec<CpuSet>,
}

impl Topology {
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

    pub fn all(&self) -> CpuSet {
        self.cores.iter().flatten().copied().collect()
    }

    pub fn threads_per_core(&self) -> usize {
        self.cores.iter().map(CpuSet::len).max().unwrap_or(1)
    }

    /// The CPUs of the cores that are entirely in `free`.
    pub fn whole_cores(&self, free: &CpuSet) -> CpuSet {
        self.cores
            .iter()
            .filter(|core| core.is_subset(free))
            .flatten()
            .copied()
            .collect()
    }

    /// Chooses up to `count` of `free`, in as few domains and cores as possible.
    pub fn take(&self, free: &CpuSet, count: usize) -> CpuSet {
        let mut taken = CpuSet::new();
        while taken.len() < count.min(free.len()) {
            let domain = best_fit(&self.domains, &(free - &taken), count - taken.len());
            while taken.len() < count && !domain.is_subset(&taken) {
                let missing = count - taken.len();
                taken.extend(
                    best_fit(&self.cores, &(&domain - &taken), missing)
                        .into_iter()
                        .take(missing),
                );
            }
        }
        taken
    }
}

/// The free part of the fullest group that has room for `count`, otherwise of the emptiest group.
fn best_fit<'a>(groups: impl IntoIterator<Item = &'a CpuSet>, free: &CpuSet, count: usize) -> CpuSet {
    let parts = groups.into_iter().map(|group| group & free);
    parts
        .min_by_key(|part| (part.len() < count, part.len().abs_diff(count)))
        .unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Two sockets of three cores. CPUs n and n + 6 share a core.
    pub fn two_sockets() -> Topology {
        let sysfs = tempfile::tempdir().unwrap();
        fs::write(sysfs.path().join("online"), "0-11\n").unwrap();
        for cpu in 0..12 {
            let (dir, core) = (sysfs.path().join(format!("cpu{cpu}/topology")), cpu % 6);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("thread_siblings_list"), format!("{core},{}\n", core + 6)).unwrap();
            fs::write(dir.join("physical_package_id"), format!("{}\n", core / 3)).unwrap();
        }
        Topology::read(sysfs.path()).unwrap()
    }

    #[test]
    fn packs_into_whole_cores_and_one_socket() {
        for (free, count, expected) in [
            ("0-11", 2, "0,6"),
            ("1-11", 1, "6"),
            ("1-11", 2, "1,7"),
            ("1-11", 3, "1,6,7"),
            ("1-11", 6, "3,4,5,9,10,11"),
            ("1-11", 8, "1,3,4,5,7,9,10,11"),
            ("1,4", 3, "1,4"),
        ] {
            assert_eq!(
                render(&two_sockets().take(&parse(free).unwrap(), count)),
                expected,
                "{count} of {free}"
            );
        }
    }
}
