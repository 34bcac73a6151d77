//! Chooses CPUs that are close to each other, in the order of upstream's CPU manager. Pure.

use super::numa::Layout;
use super::topology::CpuSet;

/// The groups of CPUs at one level of the machine, such as its sockets.
type Level<'a> = Vec<&'a CpuSet>;

struct Choice {
    free: CpuSet,
    taken: CpuSet,
    missing: usize,
}

impl Choice {
    fn take(&mut self, cpus: impl IntoIterator<Item = u16>) {
        for cpu in cpus {
            if self.missing > 0 && self.free.remove(&cpu) {
                self.taken.insert(cpu);
                self.missing -= 1;
            }
        }
    }

    /// The groups of the last level that have free CPUs. At every level the fullest group comes first.
    fn rank<'a>(&self, levels: &[&Level<'a>]) -> Level<'a> {
        let inside = |parent: &CpuSet, level: &Level<'a>| {
            let free = parent & &self.free;
            let mut groups: Level = level
                .iter()
                .copied()
                .filter(|group| !group.is_disjoint(&free))
                .collect();
            groups.sort_by_cached_key(|group| group.intersection(&self.free).count());
            groups
        };
        let mut ranked = inside(&self.free, levels[0]);
        for level in &levels[1..] {
            ranked = ranked.iter().flat_map(|parent| inside(parent, level)).collect();
        }
        ranked
    }

    /// Takes the groups that are entirely free and not too large.
    fn take_whole(&mut self, levels: &[&Level<'_>]) {
        for group in self.rank(levels) {
            if group.len() <= self.missing && group.is_subset(&self.free) {
                self.take(group.iter().copied());
            }
        }
    }
}

impl Layout {
    /// Up to `count` of `free`: whole NUMA nodes and sockets, then whole cores, then threads.
    pub(crate) fn pack(&self, free: &CpuSet, count: usize, aligns_caches: bool) -> CpuSet {
        let nodes: Level = self
            .nodes
            .values()
            .map(|node| &node.cpus)
            .filter(|cpus| !cpus.is_empty())
            .collect();
        let (sockets, cores) = (Level::from_iter(&self.sockets), Level::from_iter(&self.cores));
        let is_node_outer = sockets.len() >= nodes.len();
        let [outer, inner] = if is_node_outer {
            [&nodes, &sockets]
        } else {
            [&sockets, &nodes]
        };
        let mut choice = Choice {
            free: free.clone(),
            taken: CpuSet::new(),
            missing: count,
        };
        choice.take_whole(&[outer]);
        choice.take_whole(&[outer, inner]);
        if aligns_caches {
            let caches = Level::from_iter(&self.caches);
            let levels: &[_] = if is_node_outer {
                &[outer, &caches]
            } else {
                &[outer, inner, &caches]
            };
            choice.take_whole(levels);
            let fitting = |cache| self.fit_into(&(cache & &choice.free), choice.missing);
            let part = choice.rank(levels).into_iter().find_map(fitting);
            choice.take(part.into_iter().flatten());
        }
        choice.take_whole(&[outer, inner, &cores]);
        let threads = choice.rank(&[outer, inner, &cores]).into_iter().flatten();
        choice.take(threads.copied());
        choice.taken
    }

    /// Exactly `count` CPUs from the first cores of a cache, if those have them.
    fn fit_into(&self, free: &CpuSet, count: usize) -> Option<CpuSet> {
        let threads = self.threads_per_core();
        let cores = self
            .cores
            .iter()
            .filter(|core| !core.is_disjoint(free))
            .take(count.div_ceil(threads));
        let mut cpus: CpuSet = cores.flat_map(|core| core.intersection(free)).copied().collect();
        if count % 2 == 1 && cpus.len() > count {
            cpus.pop_last();
        }
        (cpus.len() == count).then_some(cpus)
    }
}

#[cfg(test)]
mod tests {
    use crate::system::numa::tests::machine;
    use crate::system::topology::{parse, render};

    #[test]
    fn takes_whole_nodes_then_cores_then_threads() {
        for (free, count, expected) in [
            ("0-11", 2, "0,6"),
            ("1-11", 1, "6"),
            ("1-11", 2, "1,7"),
            ("1-11", 3, "1,6,7"),
            ("1-11", 6, "3,4,5,9,10,11"),
            ("1-11", 8, "1,3,4,5,7,9,10,11"),
            ("1,4", 3, "1,4"),
        ] {
            let taken = machine(2, 2, 3, 2).pack(&parse(free).unwrap(), count, false);
            assert_eq!(render(&taken), expected, "{count} of {free}");
        }
    }

    #[test]
    fn keeps_to_one_cache_on_request() {
        let pack = |aligns| render(&machine(1, 1, 4, 1).pack(&parse("1-3").unwrap(), 2, aligns));
        assert_eq!([pack(false), pack(true)], ["1,2", "2,3"]);
    }
}
