//! Adds limits, processes, file systems and the machine's size to `/metrics/cadvisor`. Blocks.

use super::exposition::{Exposition, cadvisor_labels};
use super::volumes::DiskUsage;
use super::{PodStats, inactive, procfs};
use crate::resources::cgroups::Cgroups;
use crate::rules::pod;
use crate::system::machine;
use crate::system::numa::{self, Layout};
use std::collections::BTreeMap;
use std::path::Path;

/// The columns of `/proc/diskstats`, counted from zero, and their units in the series' unit.
const DISK_COLUMNS: [(&str, usize, f64); 9] = [
    ("reads_merged_total", 4, 1.0),
    ("sector_reads_total", 5, 1.0),
    ("read_seconds_total", 6, 1e-3),
    ("writes_merged_total", 8, 1.0),
    ("sector_writes_total", 9, 1.0),
    ("write_seconds_total", 10, 1e-3),
    ("io_current", 11, 1.0),
    ("io_time_seconds_total", 12, 1e-3),
    ("io_time_weighted_seconds_total", 13, 1e-3),
];

pub(crate) fn add_to_cadvisor(out: &mut Exposition, cgroups: &Cgroups, pods: &[PodStats]) {
    let node = cadvisor_labels(["", "/", "", "", "", ""]);
    add_cgroup(out, &node, cgroups, "/");
    out.add(
        "container_start_time_seconds",
        &node,
        procfs::boot_time().as_second() as f64,
        None,
    );
    out.interfaces(&node, &procfs::interfaces(std::process::id()));
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    add_disks(out, &node, &read("/proc/self/mounts"), &read("/proc/diskstats"));
    add_machine(out);
    // A scrape that fails is answered with an error instead.
    out.add("container_scrape_error", &[], 0.0, None);
    out.add("machine_scrape_error", &[], 0.0, None);
    for stats in pods {
        let (namespace, name) = (pod::namespace(&stats.pod), pod::name(&stats.pod));
        add_cgroup(
            out,
            &cadvisor_labels(["", &stats.cgroup, "", "", namespace, name]),
            cgroups,
            &stats.cgroup,
        );
        for c in &stats.containers {
            let labels = cadvisor_labels([&c.name, &c.cgroup, &c.image, &c.id, namespace, name]);
            add_cgroup(out, &labels, cgroups, &c.cgroup);
        }
    }
}

fn add_cgroup(out: &mut Exposition, labels: &[(&str, &str)], cgroups: &Cgroups, path: &str) {
    inactive::add_load(out, labels);
    let mut add = |name: &str, more: &[(&str, &str)], value: f64| {
        out.add(
            &format!("container_{name}"),
            &[labels, more].concat(),
            value,
            None,
        );
    };
    let details = cgroups.details(path);
    for (name, value) in details.values {
        add(name, &[], value);
    }
    for (kind, count) in ["pgfault", "pgmajfault"].into_iter().zip(details.faults) {
        for scope in ["container", "hierarchy"] {
            add(
                "memory_failures_total",
                &[("failure_type", kind), ("scope", scope)],
                count as f64,
            );
        }
    }
    let descriptors = details.processes.iter().map(|pid| procfs::descriptors(*pid));
    let (files, sockets) = descriptors.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    add("file_descriptors", &[], files as f64);
    add("sockets", &[], sockets as f64);
    if let Some(limit) = details
        .processes
        .first()
        .and_then(|pid| procfs::soft_limit(*pid, "Max open files"))
    {
        add("ulimits_soft", &[("ulimit", "max_open_files")], limit as f64);
    }
    add("last_seen", &[], jiff::Timestamp::now().as_second() as f64);
}

/// The node's file systems on block devices. Those of volumes are left out, because a lost one blocks its reader.
fn add_disks(out: &mut Exposition, node: &[(&str, &str)], mounts: &str, diskstats: &str) {
    let mut mounted = BTreeMap::new();
    for (device, rest) in mounts.lines().filter_map(|line| line.split_once(' ')) {
        let point = rest.split(' ').next().unwrap_or_default();
        if device.starts_with("/dev/") && !point.contains("/pods/") && !point.contains("/plugins/") {
            mounted.entry(device).or_insert(point);
        }
    }
    for (device, point) in mounted {
        let labels = [node, &[("device", device)]].concat();
        let mut add = |name: &str, value: f64| out.add(&format!("container_fs_{name}"), &labels, value, None);
        let usage = DiskUsage::of_filesystem(Path::new(point));
        add("limit_bytes", usage.fs.bytes as f64);
        add("usage_bytes", usage.bytes as f64);
        add("inodes_total", usage.fs.inodes as f64);
        add("inodes_free", usage.fs.inodes_free as f64);
        // Device mapper's names are links.
        let real = std::fs::canonicalize(device).unwrap_or_else(|_| device.into());
        let mut lines = diskstats
            .lines()
            .map(|line| Vec::from_iter(line.split_whitespace()));
        let words = lines
            .find(|words| words.get(2).is_some_and(|name| real.ends_with(name)))
            .unwrap_or_default();
        for (name, column, unit) in DISK_COLUMNS {
            if let Some(value) = words.get(column).and_then(|word| word.parse::<f64>().ok()) {
                add(name, value * unit);
            }
        }
    }
}

fn add_machine(out: &mut Exposition) {
    let facts = machine::read();
    let labels = [
        ("boot_id", &*facts.boot_id),
        ("machine_id", &facts.machine_id),
        ("system_uuid", &facts.system_uuid),
    ];
    out.add("machine_cpu_cores", &labels, facts.cpus as f64, None);
    out.add("machine_memory_bytes", &labels, facts.memory_bytes as f64, None);
    out.add("machine_swap_bytes", &labels, facts.swap_bytes as f64, None);
    inactive::add_persistent_memory(out, &labels);
    let versions = [
        ("cadvisorRevision", ""),
        ("cadvisorVersion", ""),
        ("dockerVersion", ""),
        ("kernelVersion", &*facts.kernel),
        ("osVersion", &facts.os_image),
    ];
    out.add("cadvisor_version_info", &versions, 1.0, None);
    if let Ok(layout) = Layout::read(Path::new(numa::SYSFS)) {
        out.add(
            "machine_cpu_physical_cores",
            &labels,
            layout.cores.len() as f64,
            None,
        );
        out.add("machine_cpu_sockets", &labels, layout.sockets.len() as f64, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_disks_of_the_node_only() {
        let mounts = "/dev/test1 / ext4 rw 0 0\ntmpfs /run tmpfs rw 0 0\n\
            /dev/test2 /var/lib/kubelet/pods/a ext4 rw 0 0\n";
        let mut out = Exposition::default();
        add_disks(&mut out, &[], mounts, " 8 1 test1 1 2 3 4000 5 6 7 8 9 10 11\n");
        let text = out.render();
        assert!(
            text.contains("container_fs_read_seconds_total{device=\"/dev/test1\"} 4\n"),
            "{text}"
        );
        assert!(
            text.contains("container_fs_io_current{device=\"/dev/test1\"} 9\n"),
            "{text}"
        );
        assert!(!text.contains("test2") && !text.contains("tmpfs"), "{text}");
    }
}
