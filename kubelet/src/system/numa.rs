//! The machine's NUMA nodes, sockets, caches and cores.

use super::topology::{CpuSet, read_list};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

/// Where the kernel describes CPUs and NUMA nodes.
pub(crate) const SYSFS: &str = "/sys/devices/system";

/// A set of NUMA nodes, whose ids are below 64.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct NodeSet(u64);

impl NodeSet {
    /// Leaves out ids that are out of range.
    pub(crate) fn of<T: TryInto<u32>>(ids: impl IntoIterator<Item = T>) -> Self {
        let bits = ids
            .into_iter()
            .filter_map(|id| 1u64.checked_shl(id.try_into().ok()?));
        Self(bits.fold(0, |all, bit| all | bit))
    }

    pub(crate) fn ids(self) -> impl Iterator<Item = u16> + Clone {
        (0..(u64::BITS - self.0.leading_zeros()) as u16).filter(move |id| (self.0 >> id) & 1 == 1)
    }

    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) fn intersects(self, other: Self) -> bool {
        !self.and(other).is_empty()
    }

    pub(crate) fn is_subset(self, other: Self) -> bool {
        self.and(other) == self
    }

    /// All subsets but the empty one, smallest first.
    pub(crate) fn subsets(self) -> Vec<Self> {
        let next = |subset: &Self| Some(Self(subset.0.checked_sub(1)? & self.0));
        let mut all: Vec<_> = std::iter::successors(Some(self), next).collect();
        all.pop();
        all.sort_unstable_by_key(|subset| (subset.len(), *subset));
        all
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub cpus: CpuSet,
    /// Includes the huge pages.
    pub memory_bytes: u64,
    /// The size of each pool by page size, both in bytes.
    pub huge_pages: BTreeMap<i64, u64>,
    /// By node id.
    pub distances: BTreeMap<u16, u32>,
}

/// The online CPUs and the memory of a machine. Each list is ordered by the kernel's ids.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub nodes: BTreeMap<u16, Node>,
    pub sockets: Vec<CpuSet>,
    /// The CPUs that share a last-level cache.
    pub caches: Vec<CpuSet>,
    pub cores: BTreeSet<CpuSet>,
}

impl Layout {
    pub(crate) fn read(sysfs: &Path) -> io::Result<Self> {
        let online = read_list(&sysfs.join("cpu/online"))?;
        let mut cores = BTreeSet::new();
        let (mut sockets, mut caches) = (BTreeMap::<_, CpuSet>::new(), BTreeMap::<_, CpuSet>::new());
        for cpu in &online {
            let directory = sysfs.join(format!("cpu/cpu{cpu}"));
            cores.insert(&read_list(&directory.join("topology/thread_siblings_list"))? & &online);
            let socket: i64 = number(&directory.join("topology/physical_package_id"))?;
            sockets.entry(socket).or_default().insert(*cpu);
            let cache = number::<i64>(&directory.join("cache/index3/id")).ok();
            caches.entry((cache, socket)).or_default().insert(*cpu);
        }
        Ok(Self {
            nodes: read_nodes(&sysfs.join("node"), online)?,
            sockets: sockets.into_values().collect(),
            caches: caches.into_values().collect(),
            cores,
        })
    }

    pub(crate) fn all_cpus(&self) -> CpuSet {
        self.cores.iter().flatten().copied().collect()
    }

    pub(crate) fn all_nodes(&self) -> NodeSet {
        NodeSet::of(self.nodes.keys().copied())
    }

    pub(crate) fn cpus_in(&self, nodes: NodeSet) -> CpuSet {
        let nodes = nodes.ids().filter_map(|id| self.nodes.get(&id));
        nodes.flat_map(|node| &node.cpus).copied().collect()
    }

    pub(crate) fn nodes_of(&self, cpus: &CpuSet) -> NodeSet {
        let nodes = self.nodes.iter().filter(|(_, node)| !node.cpus.is_disjoint(cpus));
        NodeSet::of(nodes.map(|(id, _)| *id))
    }

    pub(crate) fn threads_per_core(&self) -> usize {
        self.cores.iter().map(CpuSet::len).max().unwrap_or(1)
    }

    /// The CPUs of the cores that are entirely in `free`.
    pub(crate) fn whole_cores(&self, free: &CpuSet) -> CpuSet {
        let cores = self.cores.iter().filter(|core| core.is_subset(free));
        cores.flatten().copied().collect()
    }

    /// The sum of the distances between all pairs of the nodes.
    pub(crate) fn spread(&self, nodes: NodeSet) -> u32 {
        let members = nodes.ids().filter_map(|id| self.nodes.get(&id));
        members
            .flat_map(|node| nodes.ids().filter_map(|id| node.distances.get(&id)))
            .sum()
    }
}

fn number<T: std::str::FromStr>(path: &Path) -> io::Result<T> {
    let text = fs::read_to_string(path)?;
    text.trim().parse().map_err(|_| io::ErrorKind::InvalidData.into())
}

fn read_nodes(directory: &Path, online: CpuSet) -> io::Result<BTreeMap<u16, Node>> {
    let ids = match read_list(&directory.join("online")) {
        // A kernel without NUMA support.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let machine = super::machine::read();
            let pools = machine.huge_pages.into_iter();
            let only = Node {
                cpus: online,
                memory_bytes: machine.memory_bytes.unsigned_abs(),
                huge_pages: pools.map(|(page, pool)| (page, pool.unsigned_abs())).collect(),
                distances: BTreeMap::new(),
            };
            return Ok([(0, only)].into());
        }
        ids => ids?,
    };
    let read = |id: &u16| {
        let directory = directory.join(format!("node{id}"));
        let meminfo = fs::read_to_string(directory.join("meminfo"))?;
        let total = meminfo
            .split_whitespace()
            .skip_while(|word| *word != "MemTotal:")
            .nth(1);
        let kib: u64 = total
            .and_then(|kib| kib.parse().ok())
            .ok_or(io::ErrorKind::InvalidData)?;
        let distances = fs::read_to_string(directory.join("distance"))?;
        let distances = distances.split_whitespace().filter_map(|one| one.parse().ok());
        let pools = super::machine::huge_pages(&directory.join("hugepages")).into_iter();
        let node = Node {
            // The list of a node without CPUs is empty.
            cpus: &read_list(&directory.join("cpulist")).unwrap_or_default() & &online,
            memory_bytes: kib * 1024,
            huge_pages: pools.map(|(page, pool)| (page, pool.unsigned_abs())).collect(),
            distances: ids.iter().copied().zip(distances).collect(),
        };
        Ok((*id, node))
    };
    ids.iter().map(read).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Each node has 8 GiB, of which 1 GiB are huge pages. Thread `t` of core `c` is CPU `c + t * all cores`.
    pub(crate) fn machine(sockets: u16, nodes: u16, cores_per_node: u16, threads: u16) -> Layout {
        let cores = nodes * cores_per_node;
        let groups = |size: u16| -> Vec<CpuSet> {
            let group = |index| {
                (0..cores * threads)
                    .filter(|cpu| cpu % cores / size == index)
                    .collect()
            };
            (0..cores / size).map(group).collect()
        };
        let node = |(id, cpus): (u16, CpuSet)| {
            let node = Node {
                cpus,
                memory_bytes: 8 << 30,
                huge_pages: [(2 << 20, 1 << 30)].into(),
                distances: (0..nodes)
                    .map(|other| (other, 10 + 5 * u32::from(id.abs_diff(other))))
                    .collect(),
            };
            (id, node)
        };
        Layout {
            nodes: (0..).zip(groups(cores_per_node)).map(node).collect(),
            sockets: groups(cores / sockets),
            caches: groups(if cores_per_node.is_multiple_of(2) {
                2
            } else {
                cores_per_node
            }),
            cores: groups(1).into_iter().collect(),
        }
    }

    #[test]
    fn reads_a_node_that_has_only_memory() {
        let sysfs = tempfile::tempdir().unwrap();
        for (path, text) in [
            ("cpu/online", "0\n"),
            ("cpu/cpu0/topology/thread_siblings_list", "0-1\n"),
            ("cpu/cpu0/topology/physical_package_id", "0\n"),
            ("node/online", "0,2\n"),
            ("node/node0/cpulist", "0-1\n"),
            ("node/node0/meminfo", "Node 0 MemTotal:  4096 kB\n"),
            ("node/node0/distance", "10 21\n"),
            ("node/node0/hugepages/hugepages-2048kB/nr_hugepages", "1\n"),
            ("node/node2/cpulist", "\n"),
            ("node/node2/meminfo", "Node 2 MemTotal:  1 kB\n"),
            ("node/node2/distance", "21 10\n"),
        ] {
            let path = sysfs.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let layout = Layout::read(sysfs.path()).unwrap();
        assert_eq!(layout.all_nodes().subsets(), [NodeSet(1), NodeSet(4), NodeSet(5)]);
        assert_eq!(layout.cpus_in(layout.all_nodes()), [0].into());
        assert_eq!(layout.spread(layout.all_nodes()), 62);
        assert_eq!(layout.nodes[&0].huge_pages, [(2 << 20, 2 << 20)].into());
        assert_eq!(layout.nodes[&2].memory_bytes, 1024);
    }
}
