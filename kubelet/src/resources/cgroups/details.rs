//! Reads a cgroup's limits and its less common counters, on cgroup v1 and v2.

use super::Cgroups;
use super::usage::field;
use keelson_proto::cri::v1::LinuxContainerResources;
use std::collections::BTreeMap;

/// Cgroup v1 writes the absence of a memory limit as a number above this one.
const UNLIMITED: u64 = 1 << 62;
const TICKS_PER_SECOND: f64 = 100.0;

/// One sample. What the kernel does not account is absent.
pub(crate) struct Details {
    /// By cAdvisor's name without `container_`. An absent memory or thread limit is zero.
    pub values: BTreeMap<&'static str, f64>,
    /// Minor and major page faults.
    pub faults: [u64; 2],
    pub processes: Vec<u32>,
}

impl Cgroups {
    pub(crate) fn details(&self, path: &str) -> Details {
        let text = |controller, file| self.read(controller, path, file).unwrap_or_default();
        let pick = |v1, v2| if self.v2 { v2 } else { v1 };
        let stat = text("memory", "memory.stat");
        let of_memory = |v1, v2| field(&stat, pick(v1, v2));
        let memory = |v1, v2| self.number("memory", path, pick(v1, v2));
        let limit = |v1, v2| Some(memory(v1, v2).filter(|bytes| *bytes < UNLIMITED).unwrap_or(0));
        let (quota, period, shares) = self.cpu_limits(path);
        // Under systemd, crun keeps a container's processes in a child cgroup.
        let processes = text("memory", "cgroup.procs") + &text("memory", "container/cgroup.procs");
        let processes = Vec::from_iter(processes.lines().filter_map(|pid| pid.parse().ok()));
        let limit_hits = field(&text("memory", "memory.events"), "max");
        let failures = || self.number("memory", path, "memory.failcnt");
        let numbers = [
            ("memory_failcnt", limit_hits.or_else(failures)),
            (
                "memory_kernel_usage",
                field(&stat, "kernel").or_else(|| self.number("memory", path, "memory.kmem.usage_in_bytes")),
            ),
            (
                "memory_mapped_file",
                of_memory("total_mapped_file", "file_mapped"),
            ),
            (
                "memory_max_usage_bytes",
                memory("memory.max_usage_in_bytes", "memory.peak"),
            ),
            (
                "memory_total_active_file_bytes",
                of_memory("total_active_file", "active_file"),
            ),
            (
                "memory_total_inactive_file_bytes",
                of_memory("total_inactive_file", "inactive_file"),
            ),
            ("processes", Some(processes.len() as u64)),
            ("spec_cpu_period", period),
            ("spec_cpu_quota", quota),
            ("spec_cpu_shares", shares),
            (
                "spec_memory_limit_bytes",
                limit("memory.limit_in_bytes", "memory.max"),
            ),
            (
                "spec_memory_reservation_limit_bytes",
                limit("memory.soft_limit_in_bytes", "memory.min"),
            ),
            (
                "spec_memory_swap_limit_bytes",
                limit("memory.memsw.limit_in_bytes", "memory.swap.max"),
            ),
            ("threads", self.number("pids", path, "pids.current")),
            (
                "threads_max",
                Some(self.number("pids", path, "pids.max").unwrap_or(0)),
            ),
        ];
        let mut values = BTreeMap::from_iter(
            numbers
                .into_iter()
                .filter_map(|(name, value)| Some((name, value? as f64))),
        );
        values.extend(self.cpu_times(path));
        let faults = [
            of_memory("total_pgfault", "pgfault"),
            of_memory("total_pgmajfault", "pgmajfault"),
        ];
        Details {
            values,
            faults: faults.map(Option::unwrap_or_default),
            processes,
        }
    }

    fn cpu_times(&self, path: &str) -> Vec<(&'static str, f64)> {
        let (controller, file, suffix, unit) = match self.v2 {
            true => ("", "cpu.stat", "_usec", 1e6),
            false => ("cpuacct", "cpuacct.stat", "", TICKS_PER_SECOND),
        };
        let times = self.read(controller, path, file).unwrap_or_default();
        let seconds = |(name, key)| Some((name, field(&times, &format!("{key}{suffix}"))? as f64 / unit));
        let series = [
            ("cpu_user_seconds_total", "user"),
            ("cpu_system_seconds_total", "system"),
        ];
        series.into_iter().filter_map(seconds).collect()
    }

    /// The limits in effect.
    pub(crate) fn limits(&self, path: &str) -> LinuxContainerResources {
        let (quota, period, shares) = self.cpu_limits(path);
        let memory = self.number(
            "memory",
            path,
            if self.v2 {
                "memory.max"
            } else {
                "memory.limit_in_bytes"
            },
        );
        LinuxContainerResources {
            cpu_quota: quota.map_or(-1, u64::cast_signed),
            cpu_period: period.unwrap_or(0).cast_signed(),
            cpu_shares: shares.unwrap_or(0).cast_signed(),
            memory_limit_in_bytes: memory.unwrap_or(0).cast_signed(),
            ..LinuxContainerResources::default()
        }
    }

    /// How much swap a cgroup may use, if that is limited.
    pub(crate) fn swap_limit(&self, path: &str) -> Option<u64> {
        let number = |file| {
            self.number("memory", path, file)
                .filter(|bytes| *bytes < UNLIMITED)
        };
        if self.v2 {
            return number("memory.swap.max");
        }
        Some(number("memory.memsw.limit_in_bytes")?.saturating_sub(number("memory.limit_in_bytes")?))
    }

    /// The CFS quota and period, and the weight as cgroup v1's shares.
    fn cpu_limits(&self, path: &str) -> (Option<u64>, Option<u64>, Option<u64>) {
        let number = |file| self.number("cpu", path, file);
        if !self.v2 {
            return (
                number("cpu.cfs_quota_us"),
                number("cpu.cfs_period_us"),
                number("cpu.shares"),
            );
        }
        let max = self.read("cpu", path, "cpu.max").unwrap_or_default();
        let mut words = max.split_whitespace().map(|word| word.parse().ok());
        let shares = number("cpu.weight").map(|weight| 2 + weight.saturating_sub(1) * 262_142 / 9_999);
        (words.next().flatten(), words.next().flatten(), shares)
    }
}
