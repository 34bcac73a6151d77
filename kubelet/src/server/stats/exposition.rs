//! Usage in the Prometheus text format, with upstream's names and labels. Pure.
//!
//! The metrics library is not used here because it cannot write the timestamps that metrics-server needs.

use super::PodStats;
use super::volumes::VolumeStats;
use crate::resources::cgroups::usage::Usage;
use crate::rules::pod;
use jiff::Timestamp;
use keelson_base::metrics::Sample;
use std::collections::BTreeMap;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Samples by metric name and label set. A repeated series is kept once.
#[derive(Default)]
pub struct Exposition {
    text: BTreeMap<String, BTreeMap<String, String>>,
    samples: Option<Vec<Sample>>,
}

impl Exposition {
    /// One that also keeps the samples as values, for other formats than text.
    pub(crate) fn with_samples() -> Self {
        Self {
            samples: Some(Vec::new()),
            ..Self::default()
        }
    }

    pub(crate) fn samples(&self) -> &[Sample] {
        self.samples.as_deref().unwrap_or_default()
    }

    pub fn add(&mut self, name: &str, labels: &[(&str, &str)], value: f64, time: Option<Timestamp>) {
        let pairs: Vec<String> = labels
            .iter()
            .map(|(name, text)| format!("{name}=\"{}\"", escape(text)))
            .collect();
        let series = if pairs.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", pairs.join(","))
        };
        let sample = time.map_or(value.to_string(), |time| {
            format!("{value} {}", time.as_millisecond())
        });
        let previous = self.text.entry(name.into()).or_default().insert(series, sample);
        if let (None, Some(samples)) = (previous, &mut self.samples) {
            samples.push(Sample::new(name, labels, value));
        }
    }

    pub fn render(&self) -> String {
        self.render_with("_total")
    }

    /// OpenMetrics names a counter's family without the suffix of its samples.
    pub(crate) fn render_open_metrics(&self) -> String {
        self.render_with("")
    }

    fn render_with(&self, counter_suffix: &str) -> String {
        let mut text = String::new();
        for (name, series) in &self.text {
            text += &match name.strip_suffix("_total") {
                Some(family) => format!("# TYPE {family}{counter_suffix} counter\n"),
                None => format!("# TYPE {name} gauge\n"),
            };
            text.extend(
                series
                    .iter()
                    .map(|(labels, sample)| format!("{name}{labels} {sample}\n")),
            );
        }
        text
    }

    fn cpu_and_memory(&mut self, prefix: &str, labels: &[(&str, &str)], usage: Usage) {
        self.add(
            &format!("{prefix}_cpu_usage_seconds_total"),
            labels,
            usage.cpu_ns as f64 / 1e9,
            Some(usage.time),
        );
        self.add(
            &format!("{prefix}_memory_working_set_bytes"),
            labels,
            usage.working_set as f64,
            Some(usage.time),
        );
    }

    fn cgroup(&mut self, labels: &[(&str, &str)], usage: Usage) {
        let all_cpus = [labels, &[("cpu", "total")]].concat();
        let time = Some(usage.time);
        self.add(
            "container_cpu_usage_seconds_total",
            &all_cpus,
            usage.cpu_ns as f64 / 1e9,
            time,
        );
        self.add(
            "container_memory_working_set_bytes",
            labels,
            usage.working_set as f64,
            time,
        );
        let mut series = vec![
            ("container_memory_usage_bytes", usage.memory),
            ("container_memory_rss", usage.rss),
            ("container_memory_cache", usage.cache),
        ];
        if usage.periods > 0 {
            series.extend([
                ("container_cpu_cfs_periods_total", usage.periods),
                (
                    "container_cpu_cfs_throttled_periods_total",
                    usage.throttled_periods,
                ),
            ]);
        }
        for (name, value) in series {
            self.add(name, labels, value as f64, None);
        }
    }

    pub(crate) fn interfaces(&mut self, labels: &[(&str, &str)], interfaces: &[super::procfs::Interface]) {
        for interface in interfaces {
            let labels = [labels, &[("interface", interface.name.as_str())]].concat();
            for (direction, traffic) in [("receive", interface.received), ("transmit", interface.sent)] {
                for (counter, value) in ["bytes", "packets", "errors", "packets_dropped"]
                    .iter()
                    .zip(traffic)
                {
                    let name = format!("container_network_{direction}_{counter}_total");
                    self.add(&name, &labels, value as f64, None);
                }
            }
        }
    }

    /// Adds `kubelet_volume_stats_*` for the volumes of claims.
    pub fn volumes(&mut self, volumes: &[VolumeStats]) {
        for VolumeStats {
            pod, claim, usage, ..
        } in volumes
        {
            let Some(claim) = claim else { continue };
            let labels = [
                ("namespace", pod::namespace(pod)),
                ("persistentvolumeclaim", claim),
            ];
            for (name, value) in [
                ("capacity_bytes", usage.fs.bytes),
                ("available_bytes", usage.fs.bytes_available),
                ("used_bytes", usage.bytes),
                ("inodes", usage.fs.inodes),
                ("inodes_free", usage.fs.inodes_free),
                ("inodes_used", usage.inodes),
            ] {
                self.add(
                    &format!("kubelet_volume_stats_{name}"),
                    &labels,
                    value as f64,
                    None,
                );
            }
        }
    }
}

/// Escapes a label value for the text format.
fn escape(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

/// `/metrics/resource`, which metrics-server reads.
pub fn resource(node: Usage, pods: &[PodStats]) -> Exposition {
    let mut out = Exposition::default();
    out.cpu_and_memory("node", &[], node);
    out.add("resource_scrape_error", &[], 0.0, None);
    for stats in pods {
        let (namespace, name) = (
            ("namespace", pod::namespace(&stats.pod)),
            ("pod", pod::name(&stats.pod)),
        );
        if let Some(usage) = stats.usage {
            out.cpu_and_memory("pod", &[namespace, name], usage);
        }
        for container in &stats.containers {
            let labels = [("container", container.name.as_str()), namespace, name];
            out.cpu_and_memory("container", &labels, container.usage);
            out.add(
                "container_start_time_seconds",
                &labels,
                container.started.as_duration().as_secs_f64(),
                None,
            );
        }
    }
    out
}

/// Pairs the labels that identify a cgroup in `/metrics/cadvisor` with their values.
pub(crate) fn cadvisor_labels(values: [&str; 6]) -> Vec<(&str, &str)> {
    let names = ["container", "id", "image", "name", "namespace", "pod"];
    names.into_iter().zip(values).collect()
}

/// `/metrics/cadvisor`.
pub fn cadvisor(node: Usage, pods: &[PodStats]) -> Exposition {
    let mut out = Exposition::default();
    out.cgroup(&cadvisor_labels(["", "/", "", "", "", ""]), node);
    for stats in pods {
        let (namespace, name) = (pod::namespace(&stats.pod), pod::name(&stats.pod));
        if let Some(usage) = stats.usage {
            out.cgroup(
                &cadvisor_labels(["", &stats.cgroup, "", "", namespace, name]),
                usage,
            );
        }
        for c in &stats.containers {
            let labels = cadvisor_labels([&c.name, &c.cgroup, &c.image, &c.id, namespace, name]);
            out.cgroup(&labels, c.usage);
            out.add("container_fs_usage_bytes", &labels, c.rootfs_bytes as f64, None);
            out.add(
                "container_start_time_seconds",
                &labels,
                c.started.as_second() as f64,
                None,
            );
        }
        out.interfaces(
            &cadvisor_labels(["", &stats.cgroup, "", "", namespace, name]),
            &stats.interfaces,
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cadvisor_series_carry_the_escaped_image_name() {
        let container = crate::server::stats::ContainerStats {
            image: "a\"b\n".into(),
            ..Default::default()
        };
        let text = cadvisor(
            Usage::default(),
            &[PodStats {
                containers: vec![container],
                ..PodStats::default()
            }],
        )
        .render();
        assert!(
            text.contains(r#"container_memory_rss{container="",id="",image="a\"b\n",name="#),
            "{text}"
        );
    }
}
