//! Adds pressure, disk I/O and swap to `/metrics/cadvisor`, `/metrics/resource` and `/stats/summary`. Blocks.

use super::PodStats;
use super::exposition::{Exposition, cadvisor_labels};
use crate::resources::cgroups::Cgroups;
use crate::resources::cgroups::contention::{self, Contention, Stall};
use crate::rules::pod;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) fn add_to_cadvisor(out: &mut Exposition, cgroups: &Cgroups, pods: &[PodStats]) {
    let (node, devices) = contention::node();
    add_cgroup(out, &cadvisor_labels(["", "/", "", "", "", ""]), &node, &devices);
    for stats in pods {
        let (namespace, name) = (pod::namespace(&stats.pod), pod::name(&stats.pod));
        let mut sample = cgroups.contention(&stats.cgroup);
        sample
            .throttled_ns
            .take_if(|_| stats.usage.is_none_or(|usage| usage.periods == 0));
        add_cgroup(
            out,
            &cadvisor_labels(["", &stats.cgroup, "", "", namespace, name]),
            &sample,
            &devices,
        );
        for c in &stats.containers {
            let labels = cadvisor_labels([&c.name, &c.cgroup, &c.image, &c.id, namespace, name]);
            let mut sample = cgroups.contention(&c.cgroup);
            sample.throttled_ns.take_if(|_| c.usage.periods == 0);
            add_cgroup(out, &labels, &sample, &devices);
        }
    }
}

fn add_cgroup(
    out: &mut Exposition,
    labels: &[(&str, &str)],
    sample: &Contention,
    devices: &BTreeMap<String, String>,
) {
    out.add("container_memory_swap", labels, sample.swap_bytes as f64, None);
    if let Some(ns) = sample.throttled_ns {
        out.add(
            "container_cpu_cfs_throttled_seconds_total",
            labels,
            ns as f64 / 1e9,
            None,
        );
    }
    if let Some(kills) = sample.oom_kills {
        out.add("container_oom_events_total", labels, kills as f64, None);
    }
    for (resource, pressure) in &sample.pressure {
        for (kind, stall) in [("waiting", pressure.some), ("stalled", pressure.full)] {
            let name = format!("container_pressure_{resource}_{kind}_seconds_total");
            out.add(&name, labels, stall.total_us as f64 / 1e6, None);
        }
    }
    for (number, io) in &sample.disks {
        // A device that is gone has no name any more.
        let Some(device) = devices.get(number) else {
            continue;
        };
        let labels = [labels, &[("device", device.as_str())]].concat();
        for (name, value) in [
            ("container_fs_reads_total", io.reads),
            ("container_fs_writes_total", io.writes),
            ("container_fs_reads_bytes_total", io.read_bytes),
            ("container_fs_writes_bytes_total", io.written_bytes),
        ] {
            out.add(name, &labels, value as f64, None);
        }
    }
}

pub(crate) fn add_to_resource(out: &mut Exposition, cgroups: &Cgroups, pods: &[PodStats]) {
    let now = Some(jiff::Timestamp::now());
    let swap = |cgroup| cgroups.contention(cgroup).swap_bytes as f64;
    out.add(
        "node_swap_usage_bytes",
        &[],
        contention::node().0.swap_bytes as f64,
        now,
    );
    for stats in pods {
        let (namespace, name) = (
            ("namespace", pod::namespace(&stats.pod)),
            ("pod", pod::name(&stats.pod)),
        );
        out.add(
            "pod_swap_usage_bytes",
            &[namespace, name],
            swap(&stats.cgroup),
            now,
        );
        for container in &stats.containers {
            let labels = [("container", container.name.as_str()), namespace, name];
            out.add(
                "container_swap_usage_bytes",
                &labels,
                swap(&container.cgroup),
                now,
            );
            let limit = cgroups.swap_limit(&container.cgroup).unwrap_or(0);
            out.add("container_swap_limit_bytes", &labels, limit as f64, now);
        }
    }
}

/// Extends an entry of the summary that has its `cpu` and `memory` already.
pub(crate) fn add_to_summary(entry: &mut Value, sample: &Contention) {
    let time = entry["cpu"]["time"].clone();
    let render = |stall: Stall| {
        let [avg10, avg60, avg300] = stall.averages;
        json!({"total": stall.total_us, "avg10": avg10, "avg60": avg60, "avg300": avg300})
    };
    for (resource, pressure) in &sample.pressure {
        entry[resource]["time"] = time.clone();
        entry[resource]["psi"] = json!({"some": render(pressure.some), "full": render(pressure.full)});
    }
    entry["swap"] = json!({"time": time, "swapUsageBytes": sample.swap_bytes});
}
