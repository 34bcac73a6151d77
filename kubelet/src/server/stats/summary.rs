//! `/stats/summary`. Upstream's clients expect every CPU and memory value of every entry.

use super::contention::add_to_summary;
use super::volumes::{DiskUsage, VolumeStats};
use super::{PodStats, procfs};
use crate::loops::eviction::node::Directories;
use crate::resources::cgroups::usage::Usage;
use crate::resources::cgroups::{Cgroups, contention};
use crate::resources::node_settings::Settings;
use crate::rules::pod;
use crate::rules::runtime::resources::Qos;
use crate::rules::runtime::sandbox_config;
use crate::system::machine;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Over a shorter time, such as between the requests of two clients, a CPU rate is mostly noise.
const CPU_WINDOW_MIN: SignedDuration = SignedDuration::from_secs(10);

/// A time, and the nanoseconds of CPU used until then.
type CpuSample = (Timestamp, u64);

/// Keeps two earlier CPU samples of each entry, from which rates are computed.
#[derive(Default)]
pub struct Summary {
    previous: HashMap<String, [CpuSample; 2]>,
    current: HashMap<String, [CpuSample; 2]>,
}

impl Summary {
    /// Reads the node's own usage and renders the document. Blocks.
    pub(crate) fn document(
        &mut self,
        settings: &Settings,
        cgroups: &Cgroups,
        directories: &Directories,
        pods: &[PodStats],
        volumes: &[VolumeStats],
        runtime_pid: Option<u32>,
    ) -> Value {
        self.previous = std::mem::take(&mut self.current);
        let [root, images, layers] = file_systems(directories);
        let pods: Vec<Value> = pods
            .iter()
            .map(|stats| self.pod(settings, cgroups, stats, volumes, layers))
            .collect();
        let (usage, boot, (threads, threads_max)) = (procfs::node(), procfs::boot_time(), machine::threads());
        let of_process = |pid| Some((procfs::process(pid)?, procfs::cgroup(pid).unwrap_or_default()));
        let all = cgroups.class(Qos::Guaranteed);
        let system = [
            ("kubelet", of_process(std::process::id())),
            ("runtime", runtime_pid.and_then(of_process)),
            ("pods", cgroups.usage(&all).map(|usage| ((boot, usage), all))),
        ];
        let mut node = self.entry("node", boot, usage);
        node["systemContainers"] = system
            .into_iter()
            .filter_map(|(name, sample)| {
                let ((started, usage), cgroup) = sample?;
                let mut entry = self.entry(name, started, usage);
                entry["name"] = name.into();
                add_to_summary(&mut entry, &cgroups.contention(&cgroup));
                if name == "pods" {
                    add_available(&mut entry, cgroups, &cgroup);
                }
                Some(entry)
            })
            .collect();
        add_to_summary(&mut node, &contention::node().0);
        node["swap"]["swapAvailableBytes"] = machine::meminfo("SwapFree").into();
        node["nodeName"] = json!(settings.node_name);
        node["memory"]["availableBytes"] = machine::meminfo("MemAvailable").into();
        node["network"] = network(&procfs::interfaces(std::process::id()));
        node["fs"] = disk(root);
        node["runtime"] = json!({"imageFs": disk(images), "containerFs": disk(layers)});
        node["rlimit"] = json!({"time": usage.time.to_string(), "maxpid": threads_max, "curproc": threads});
        json!({"node": node, "pods": pods})
    }

    fn pod(
        &mut self,
        settings: &Settings,
        cgroups: &Cgroups,
        stats: &PodStats,
        volumes: &[VolumeStats],
        layers: DiskUsage,
    ) -> Value {
        let pod = &stats.pod;
        let started = pod
            .status
            .as_ref()
            .and_then(|status| Some(status.start_time.as_ref()?.0));
        let started = started
            .or(stats.containers.iter().map(|c| c.started).min())
            .unwrap_or_default();
        let log_directory = sandbox_config::log_directory(&settings.pod_logs_dir, pod);
        let mut local = Vec::new();
        let mut out = self.entry(pod::uid(pod), started, stats.usage.unwrap_or_default());
        add_to_summary(&mut out, &cgroups.contention(&stats.cgroup));
        add_available(&mut out, cgroups, &stats.cgroup);
        out["containers"] = stats
            .containers
            .iter()
            .map(|container| {
                let rootfs = DiskUsage {
                    bytes: container.rootfs_bytes,
                    inodes: container.rootfs_inodes,
                    ..layers
                };
                let logs = DiskUsage::of_directory(&Path::new(&log_directory).join(&container.name));
                local.extend([rootfs, logs]);
                let mut entry = self.entry(&container.id, container.started, container.usage);
                add_to_summary(&mut entry, &cgroups.contention(&container.cgroup));
                add_available(&mut entry, cgroups, &container.cgroup);
                (entry["name"], entry["rootfs"], entry["logs"]) =
                    (json!(container.name), disk(rootfs), disk(logs));
                entry
            })
            .collect();
        out["volume"] = volumes
            .iter()
            .filter(|volume| pod::uid(&volume.pod) == pod::uid(pod))
            .map(|volume| {
                local.extend(volume.is_local.then_some(volume.usage));
                let mut entry = disk(volume.usage);
                entry["name"] = json!(volume.name);
                if let Some(claim) = &volume.claim {
                    entry["pvcRef"] = json!({"name": claim, "namespace": pod::namespace(pod)});
                }
                entry
            })
            .collect();
        let files = crate::loops::eviction::usage::of_mounted_files(&settings.root_dir, pod);
        out["ephemeral-storage"] = disk(DiskUsage {
            bytes: local.iter().map(|part| part.bytes).sum::<u64>() + files.bytes,
            inodes: local.iter().map(|part| part.inodes).sum::<u64>() + files.inodes,
            ..DiskUsage::of_filesystem(&settings.root_dir)
        });
        out["podRef"] =
            json!({"name": pod::name(pod), "namespace": pod::namespace(pod), "uid": pod::uid(pod)});
        out["network"] = network(&stats.interfaces);
        out["process_stats"] = json!({"process_count": cgroups.processes(pod)});
        out
    }

    /// The CPU rate is the average since a sample that is old enough, or since `started` if there is none.
    fn entry(&mut self, key: &str, started: Timestamp, usage: Usage) -> Value {
        let now = (usage.time, usage.cpu_ns);
        // The clock may have been set back, or the counter may have started again.
        let is_earlier = |[_, (at, used)]: &[CpuSample; 2]| *at <= usage.time && *used <= usage.cpu_ns;
        let samples = match self.previous.get(key).copied().filter(is_earlier) {
            Some([_, newer]) if usage.time.duration_since(newer.0) >= CPU_WINDOW_MIN => [newer, now],
            Some(samples) => samples,
            None => [(started, 0), now],
        };
        self.current.insert(key.into(), samples);
        let (since, used) = samples[0];
        let rate = usage.cpu_ns.saturating_sub(used) as f64 / usage.time.duration_since(since).as_secs_f64();
        let time = usage.time.to_string();
        json!({
            "startTime": started.to_string(),
            "cpu": {"time": time, "usageCoreNanoSeconds": usage.cpu_ns, "usageNanoCores": rate as u64},
            "memory": {
                "time": time, "usageBytes": usage.memory, "workingSetBytes": usage.working_set,
                "rssBytes": usage.rss, "pageFaults": usage.page_faults, "majorPageFaults": usage.major_page_faults,
            },
        })
    }
}

/// The file systems of the kubelet, the images and the writable layers. Each is read once, so that clients can tell
/// from equal figures which of them are the same.
fn file_systems(directories: &Directories) -> [DiskUsage; 3] {
    let mut by_device = HashMap::new();
    [&directories.root, &directories.images, &directories.layers].map(|path| {
        let device = std::fs::metadata(path).map(|meta| meta.dev()).ok();
        *by_device
            .entry(device)
            .or_insert_with(|| DiskUsage::of_filesystem(path))
    })
}

/// Adds the memory that is left below a cgroup's limit, if it has one.
fn add_available(entry: &mut Value, cgroups: &Cgroups, cgroup: &str) {
    // cgroup v1 shows the absence of a limit as a number near `i64::MAX`.
    if let limit @ 1..0x4000_0000_0000_0000 = cgroups.limits(cgroup).memory_limit_in_bytes {
        let used = entry["memory"]["workingSetBytes"].as_u64().unwrap_or(0);
        entry["memory"]["availableBytes"] = limit.unsigned_abs().saturating_sub(used).into();
    }
}

fn disk(usage: DiskUsage) -> Value {
    json!({
        "time": usage.time.to_string(),
        "capacityBytes": usage.fs.bytes, "availableBytes": usage.fs.bytes_available, "usedBytes": usage.bytes,
        "inodes": usage.fs.inodes, "inodesFree": usage.fs.inodes_free, "inodesUsed": usage.inodes,
    })
}

fn network(interfaces: &[procfs::Interface]) -> Value {
    let render = |interface: &procfs::Interface| {
        let ([rx, _, rx_errors, _], [tx, _, tx_errors, _]) = (interface.received, interface.sent);
        json!({"name": interface.name, "rxBytes": rx, "rxErrors": rx_errors, "txBytes": tx, "txErrors": tx_errors})
    };
    let mut out = interfaces
        .iter()
        .find(|interface| interface.name == "eth0")
        .map_or(json!({"name": ""}), render);
    out["time"] = Timestamp::now().to_string().into();
    out["interfaces"] = interfaces.iter().map(render).collect();
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writable_layers_have_the_figures_of_their_own_file_system() {
        let dir = tempfile::tempdir().unwrap();
        let mut directories = Directories::new(dir.path(), "", Path::new("/proc"));
        let [root, images, layers] = file_systems(&directories).map(disk);
        assert!(layers == images && layers != root);
        directories.layers = dir.path().into();
        let [root, images, layers] = file_systems(&directories).map(disk);
        assert!(layers == root && layers["capacityBytes"] != images["capacityBytes"]);
    }

    #[test]
    fn cpu_rate_ignores_a_request_just_before() {
        let mut summary = Summary::default();
        for (second, cpu_ns, rate) in [
            (100, 1000, 10),
            (101, 1010, 10),
            (115, 2500, 100),
            (115, 2500, 100),
            (120, 2500, 75),
            (130, 2800, 20),
            // The counter has started again.
            (140, 280, 2),
        ] {
            summary.previous = std::mem::take(&mut summary.current);
            let time = Timestamp::from_second(second).unwrap();
            let usage = Usage {
                time,
                cpu_ns,
                ..Usage::default()
            };
            let entry = summary.entry("app", Timestamp::UNIX_EPOCH, usage);
            assert_eq!(entry["cpu"]["usageNanoCores"], rate, "at {second} s");
        }
    }
}
