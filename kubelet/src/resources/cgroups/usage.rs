//! Reads the CPU and memory usage of a cgroup.

use super::Cgroups;
use crate::rules::runtime::resources::Qos;
use crate::settings::thresholds::Left;
use jiff::Timestamp;

/// One sample. Memory is in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub time: Timestamp,
    pub cpu_ns: u64,
    pub memory: u64,
    pub working_set: u64,
    pub rss: u64,
    pub cache: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
    /// CFS periods; zero without a CPU limit.
    pub periods: u64,
    pub throttled_periods: u64,
}

/// The value of `key` in a file of `key value` lines.
pub fn field(text: &str, key: &str) -> Option<u64> {
    text.lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

impl Cgroups {
    /// The usage of a cgroup and its descendants.
    pub fn usage(&self, path: &str) -> Option<Usage> {
        let cpu = self.read("cpu", path, "cpu.stat").unwrap_or_default();
        let stat = self.read("memory", path, "memory.stat")?;
        let memory = self.number(
            "memory",
            path,
            if self.v2 {
                "memory.current"
            } else {
                "memory.usage_in_bytes"
            },
        )?;
        let of_memory = |v1, v2| field(&stat, if self.v2 { v2 } else { v1 }).unwrap_or(0);
        Some(Usage {
            time: Timestamp::now(),
            cpu_ns: match self.v2 {
                true => field(&cpu, "usage_usec")? * 1000,
                false => self.number("cpuacct", path, "cpuacct.usage")?,
            },
            memory,
            working_set: memory.saturating_sub(of_memory("total_inactive_file", "inactive_file")),
            rss: of_memory("total_rss", "anon"),
            cache: of_memory("total_cache", "file"),
            page_faults: of_memory("total_pgfault", "pgfault"),
            major_page_faults: of_memory("total_pgmajfault", "pgmajfault"),
            periods: field(&cpu, "nr_periods").unwrap_or(0),
            throttled_periods: field(&cpu, "nr_throttled").unwrap_or(0),
        })
    }

    /// Sets the memory limit of `kubepods` that [`Self::left_for_pods`] compares with. It is not read back, because
    /// cgroup v1 refuses a limit below the current usage.
    pub(crate) fn with_share(mut self, memory_bytes: Option<i64>) -> Self {
        self.share_bytes = memory_bytes
            .filter(|_| self.enabled)
            .unwrap_or(0)
            .max(0)
            .unsigned_abs();
        self
    }

    /// The memory that all pods together have left. Its total is zero if it is not limited or cannot be read.
    pub(crate) fn left_for_pods(&self) -> Left {
        let (usage, total) = (self.usage(&self.class(Qos::Guaranteed)), self.share_bytes);
        Left {
            memory_bytes: usage.map_or((0, 0), |usage| (total.saturating_sub(usage.working_set), total)),
            ..Left::default()
        }
    }

    /// The processes of a cgroup and its descendants.
    pub(crate) fn pids(&self, path: &str) -> Vec<u32> {
        let directory = self.tree("memory").zip(path.strip_prefix('/'));
        directory.map_or_else(Vec::new, |(tree, path)| super::processes_below(&tree.join(path)))
    }

    /// The cgroup that the runtime created for a container below its pod's.
    pub fn container(&self, pod_parent: &str, id: &str) -> Option<String> {
        // containerd and CRI-O, each with the cgroupfs and the systemd driver.
        let names = [
            id.to_owned(),
            format!("cri-containerd-{id}.scope"),
            format!("crio-{id}"),
            format!("crio-{id}.scope"),
        ];
        names
            .map(|name| format!("{pod_parent}/{name}"))
            .into_iter()
            .find(|path| self.read("memory", path, "cgroup.procs").is_some())
    }

    /// A process of a container. Under systemd, crun keeps them in a child cgroup.
    pub fn any_process(&self, container: &str) -> Option<u32> {
        ["cgroup.procs", "container/cgroup.procs"]
            .iter()
            .find_map(|file| self.read("memory", container, file)?.lines().next()?.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_process_of_a_crio_container() {
        let root = tempfile::tempdir().unwrap();
        for (cgroup, processes) in [
            ("crio-conmon-a.scope", "7\n"),
            ("crio-a.scope", ""),
            ("crio-a.scope/container", "8\n"),
        ] {
            let dir = root.path().join("pod.slice").join(cgroup);
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(dir.join("cgroup.procs"), processes).unwrap();
        }
        let cgroups = Cgroups {
            v2: true,
            trees: vec![root.path().into()],
            ..Cgroups::default()
        };
        let container = cgroups.container("/pod.slice", "a").unwrap();
        assert_eq!(container, "/pod.slice/crio-a.scope");
        assert_eq!(cgroups.any_process(&container), Some(8));
    }

    #[test]
    fn pods_have_their_share_minus_their_working_set_left() {
        let v1 = [
            ("memory", "memory.usage_in_bytes", "600"),
            (
                "memory",
                "memory.stat",
                "inactive_file 0\ntotal_inactive_file 100",
            ),
            ("cpuacct", "cpuacct.usage", "1"),
        ];
        let v2 = [
            ("", "memory.current", "600"),
            ("", "memory.stat", "inactive_file 100"),
            ("", "cpu.stat", "usage_usec 1"),
        ];
        for (v2, files) in [(false, v1), (true, v2)] {
            let root = tempfile::tempdir().unwrap();
            let cgroups = Cgroups {
                v2,
                enabled: true,
                trees: files.iter().map(|(tree, ..)| root.path().join(tree)).collect(),
                ..Cgroups::default()
            };
            let left = |bytes| {
                cgroups
                    .clone()
                    .with_share(Some(bytes))
                    .left_for_pods()
                    .memory_bytes
            };
            assert_eq!(left(700), (0, 0), "kubepods does not exist yet");
            for (tree, file, text) in files {
                let dir = root.path().join(tree).join("kubepods");
                std::fs::create_dir_all(&dir).unwrap();
                std::fs::write(dir.join(file), text).unwrap();
            }
            assert_eq!(left(700), (200, 700));
            assert_eq!(left(400), (0, 400));
        }
    }

    #[test]
    fn reads_cgroup_v2_usage() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("cpu.stat", "usage_usec 7\nnr_throttled 2\n"),
            ("memory.current", "100\n"),
            ("memory.stat", "anon_thp 1\nanon 40\nfile 50\ninactive_file 30\n"),
        ] {
            std::fs::write(root.path().join(file), text).unwrap();
        }
        let usage = Cgroups {
            v2: true,
            trees: vec![root.path().into()],
            ..Cgroups::default()
        }
        .usage("/")
        .unwrap();
        assert_eq!(
            [
                usage.cpu_ns,
                usage.working_set,
                usage.rss,
                usage.cache,
                usage.throttled_periods
            ],
            [7000, 70, 40, 50, 2]
        );
    }
}
