//! The kubelet's own metrics, under upstream's names where they exist.

use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use keelson_base::metrics::Registry;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Operation {
    operation_type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Step {
    step: &'static str,
}

type Labels = Vec<(&'static str, String)>;
type Timings<L> = Family<L, Histogram, fn() -> Histogram>;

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
        let terminated = Family::default();
        registry.register(
            "kubelet_terminated_containers",
            "Container terminations by container type, exit code and reason",
            Family::clone(&terminated),
        );
        Metrics {
            terminated,
            probes: Family::default(),
            registry,
            cri_seconds,
            cri_calls,
            cri_errors,
            steps,
        }
    }

    /// Notes one CRI call.
    pub fn cri(&self, operation_type: &'static str, took: Duration, failed: bool) {
        let label = Operation { operation_type };
        self.cri_seconds.get_or_create(&label).observe(took.as_secs_f64());
        self.cri_calls.get_or_create(&label).inc();
        if failed {
            self.cri_errors.get_or_create(&label).inc();
        }
    }

    /// Notes one step of a pod's start: `volumes`, `sandbox`, `image`, `container`, `total`.
    pub fn step(&self, step: &'static str, took: Duration) {
        self.steps
            .get_or_create(&Step { step })
            .observe(took.as_secs_f64());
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

fn call_buckets() -> Histogram {
    Histogram::new([
        0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
    ])
}

/// Counts a probe's results. Dropping it removes the series, which bounds their number.
pub struct ProbeCounters {
    family: Family<Labels, Counter>,
    labels: Labels,
}

impl ProbeCounters {
    /// Counts a success, a failure, or a probe that could not run (`None`).
    pub fn count(&self, success: Option<bool>) {
        self.family.get_or_create(&self.series(success)).inc();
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
        for result in [Some(true), Some(false), None] {
            self.family.remove(&self.series(result));
        }
    }
}
