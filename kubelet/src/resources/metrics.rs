//! The kubelet's own metrics, under upstream's names where they exist.

use super::activity::ACTIVITY;
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use keelson_base::metrics::{Registry, histogram};
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::time::{Duration, Instant};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Operation {
    operation_type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Step {
    step: &'static str,
}

pub(super) const POD_START_BUCKETS: [f64; 25] = [
    0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0, 300.0, 360.0,
    480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
];

type Labels = Vec<(&'static str, String)>;
type Timings<L> = Family<L, Histogram, fn() -> Histogram>;

/// A counter whose name has no `_total`, as some of upstream's. Clones share the number.
#[derive(Clone, Debug, Default)]
pub(crate) struct BareCounter(pub Counter);

impl TypedMetric for BareCounter {
    const TYPE: MetricType = MetricType::Counter;
}

impl EncodeMetric for BareCounter {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        encoder.encode_gauge(&self.0.get())
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// The durations and counts of the kubelet's loops.
#[derive(Clone)]
struct Loops {
    pod_start: Histogram,
    pod_worker: Timings<Operation>,
    cgroups: Timings<Operation>,
    relist: Histogram,
    relist_interval: Histogram,
    evictions: Family<Labels, BareCounter>,
}

impl Loops {
    fn new(registry: &Registry) -> Self {
        let loops = Loops {
            pod_start: histogram(POD_START_BUCKETS),
            pod_worker: Timings::new_with_constructor(loop_buckets),
            cgroups: Timings::new_with_constructor(loop_buckets),
            relist: loop_buckets(),
            relist_interval: loop_buckets(),
            evictions: Family::default(),
        };
        registry.register(
            "kubelet_pod_start_duration_seconds",
            "Seconds from the kubelet first seeing a pod until it runs",
            loops.pod_start.clone(),
        );
        registry.register(
            "kubelet_pod_worker_duration_seconds",
            "Duration in seconds of a pod worker's rounds, by operation type",
            loops.pod_worker.clone(),
        );
        registry.register(
            "kubelet_cgroup_manager_duration_seconds",
            "Duration in seconds of changes to pod cgroups, by operation type",
            loops.cgroups.clone(),
        );
        registry.register(
            "kubelet_pleg_relist_duration_seconds",
            "Duration in seconds of listing all sandboxes and containers",
            loops.relist.clone(),
        );
        registry.register(
            "kubelet_pleg_relist_interval_seconds",
            "Seconds between two lists of all sandboxes and containers",
            loops.relist_interval.clone(),
        );
        registry.register(
            "kubelet_evictions",
            "Evicted pods by signal",
            loops.evictions.clone(),
        );
        loops
    }
}

/// Handles to all metrics; clones share the numbers.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    cri_seconds: Timings<Operation>,
    cri_calls: Family<Operation, Counter>,
    cri_errors: Family<Operation, Counter>,
    steps: Timings<Step>,
    terminated: Family<Labels, Counter>,
    probes: Family<Labels, Counter>,
    probe_seconds: Timings<Labels>,
    loops: Loops,
}

impl Metrics {
    pub fn new(registry: Registry) -> Self {
        let cri_seconds = Timings::new_with_constructor(call_buckets as fn() -> Histogram);
        let steps = Timings::new_with_constructor(call_buckets as fn() -> Histogram);
        let (cri_calls, cri_errors) = (Family::default(), Family::default());
        registry.register(
            "kubelet_runtime_operations_duration_seconds",
            "Duration in seconds of runtime operations, by operation type",
            cri_seconds.clone(),
        );
        registry.register(
            "kubelet_runtime_operations",
            "Runtime operations by operation type",
            Family::clone(&cri_calls),
        );
        registry.register(
            "kubelet_runtime_operations_errors",
            "Failed runtime operations by operation type",
            Family::clone(&cri_errors),
        );
        registry.register(
            "kubelet_pod_start_step_duration_seconds",
            "Duration in seconds of the steps of a pod's start",
            steps.clone(),
        );
        ACTIVITY.register(&registry);
        let terminated = Family::default();
        registry.register(
            "kubelet_terminated_containers",
            "Container terminations by container type, exit code and reason",
            Family::clone(&terminated),
        );
        Metrics {
            terminated,
            probes: Family::default(),
            probe_seconds: Timings::new_with_constructor(loop_buckets),
            loops: Loops::new(&registry),
            registry,
            cri_seconds,
            cri_calls,
            cri_errors,
            steps,
        }
    }

    /// Notes one CRI call.
    pub fn cri(&self, operation_type: &'static str, took: Duration, failed: bool) {
        let operation_type = match operation_type {
            "run_pod_sandbox" => "run_podsandbox",
            "stop_pod_sandbox" => "stop_podsandbox",
            "remove_pod_sandbox" => "remove_podsandbox",
            "pod_sandbox_status" => "podsandbox_status",
            "list_pod_sandbox" => "list_podsandbox",
            other => other,
        };
        let label = Operation { operation_type };
        self.cri_seconds.get_or_create(&label).observe(took.as_secs_f64());
        self.cri_calls.get_or_create(&label).inc();
        self.cri_errors.get_or_create(&label).inc_by(failed.into());
    }

    /// Notes one step of a pod's start: `volumes`, `sandbox`, `image`, `container`, `total`.
    pub fn step(&self, step: &'static str, took: Duration) {
        self.steps
            .get_or_create(&Step { step })
            .observe(took.as_secs_f64());
        if step == "total" {
            self.loops.pod_start.observe(took.as_secs_f64());
        }
    }

    /// Notes one round of a pod worker: `create` until the pod runs, then `sync`.
    pub(crate) fn pod_worker(&self, operation_type: &'static str, took: Duration) {
        let timings = &self.loops.pod_worker;
        timings
            .get_or_create(&Operation { operation_type })
            .observe(took.as_secs_f64());
    }

    /// Times a change to a pod's cgroup: `create`, `update` or `destroy`.
    pub(crate) fn cgroup<T>(&self, operation_type: &'static str, change: impl FnOnce() -> T) -> T {
        let (started, result) = (Instant::now(), change());
        let timing = self.loops.cgroups.get_or_create(&Operation { operation_type });
        timing.observe(started.elapsed().as_secs_f64());
        result
    }

    /// Notes a list of the runtime's state, and the time since the previous one began.
    pub(crate) fn relist(&self, took: Duration, interval: Duration) {
        ACTIVITY
            .last_listing
            .set(jiff::Timestamp::now().as_second() as f64);
        self.loops.relist.observe(took.as_secs_f64());
        self.loops.relist_interval.observe(interval.as_secs_f64());
    }

    /// Adds `count` evictions. Zero creates the series, so that a rate sees the first eviction.
    pub(crate) fn evictions(&self, signal: &str, count: u64) {
        let labels = vec![("eviction_signal", signal.into())];
        self.loops.evictions.get_or_create(&labels).0.inc_by(count);
    }

    /// Counts the container instances that have terminated between two statuses of a pod.
    pub fn terminations(&self, old: &PodStatus, new: &PodStatus) {
        let exit = |c: &ContainerStatus| {
            c.state
                .iter()
                .chain(&c.last_state)
                .find_map(|state| state.terminated.clone())
        };
        for (kind, old, new) in [
            (
                "init_container",
                &old.init_container_statuses,
                &new.init_container_statuses,
            ),
            ("container", &old.container_statuses, &new.container_statuses),
            (
                "ephemeral_container",
                &old.ephemeral_container_statuses,
                &new.ephemeral_container_statuses,
            ),
        ] {
            let counted: Vec<_> = old
                .iter()
                .flatten()
                .filter_map(exit)
                .map(|exit| exit.container_id)
                .collect();
            for exit in new
                .iter()
                .flatten()
                .filter_map(exit)
                .filter(|exit| !counted.contains(&exit.container_id))
            {
                let labels = vec![
                    ("container_type", kind.into()),
                    ("exit_code", exit.exit_code.to_string()),
                    ("reason", exit.reason.unwrap_or_default()),
                ];
                self.terminated.get_or_create(&labels).inc();
            }
        }
    }

    /// The result counters of one probe.
    pub fn probe(&self, labels: Labels) -> ProbeCounters {
        ProbeCounters {
            family: self.probes.clone(),
            seconds: self.probe_seconds.clone(),
            labels,
        }
    }

    /// The text of `/metrics/probes`.
    pub fn render_probes(&self) -> String {
        let registry = Registry::default();
        registry.register(
            "prober_probe",
            "Probe results by container and probe type",
            self.probes.clone(),
        );
        registry.register(
            "prober_probe_duration_seconds",
            "Duration in seconds of successful probes",
            self.probe_seconds.clone(),
        );
        registry.render_registered()
    }

    /// The registry, for the health server beside.
    pub fn registry(&self) -> Registry {
        self.registry.clone()
    }

    pub fn render(&self) -> String {
        self.registry.render()
    }
}

/// Upstream's, and four more: alerts compare a quantile with 60 seconds.
fn loop_buckets() -> Histogram {
    histogram([
        0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0,
    ])
}

fn call_buckets() -> Histogram {
    histogram([
        0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
    ])
}

/// Counts a probe's results. Dropping it removes the series, which bounds their number.
pub struct ProbeCounters {
    family: Family<Labels, Counter>,
    seconds: Timings<Labels>,
    labels: Labels,
}

impl ProbeCounters {
    /// Counts a success, a failure, or a probe that could not run (`None`).
    pub fn count(&self, success: Option<bool>) {
        self.family.get_or_create(&self.series(success)).inc();
    }

    /// Records how long a successful probe took.
    pub(crate) fn time(&self, took: Duration) {
        self.seconds
            .get_or_create(&self.timing_series())
            .observe(took.as_secs_f64());
    }

    fn timing_series(&self) -> Labels {
        self.labels
            .iter()
            .filter(|(name, _)| *name != "pod_uid")
            .cloned()
            .collect()
    }

    fn series(&self, success: Option<bool>) -> Labels {
        let result = success.map_or("unknown", |success| if success { "successful" } else { "failed" });
        self.labels
            .iter()
            .cloned()
            .chain([("result", result.into())])
            .collect()
    }
}

impl Drop for ProbeCounters {
    fn drop(&mut self) {
        self.seconds.remove(&self.timing_series());
        for result in [Some(true), Some(false), None] {
            self.family.remove(&self.series(result));
        }
    }
}
