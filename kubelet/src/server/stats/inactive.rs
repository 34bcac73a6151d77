//! Series of upstream's features that this kubelet lacks. They stay zero, as upstream's do while those features are off.
//!
//! Dashboards and `absent()` alerts that were written for upstream expect them.

use super::exposition::Exposition;
use keelson_base::metrics::{Registry, histogram};
use prometheus_client::metrics::counter::Counter;

const HELP: &str = "Always zero: this kubelet lacks the feature";
const COUNTERS: [&str; 4] = [
    "force_cleaned_failed_volume_operation_errors",
    "force_cleaned_failed_volume_operations",
    "reconstruct_volume_operations_errors",
    "reconstruct_volume_operations",
];
/// Their names do not end in `_total`.
const BARE_COUNTERS: [&str; 3] = [
    "kubelet_evented_pleg_connection_error_count",
    "kubelet_evented_pleg_connection_success_count",
    "kubelet_pleg_discard_events",
];
const HISTOGRAMS: [&str; 1] = ["kubelet_evented_pleg_connection_latency_seconds"];
const TASK_STATES: [&str; 5] = ["iowaiting", "running", "sleeping", "stopped", "uninterruptible"];

pub(crate) fn register(registry: &Registry) {
    for name in COUNTERS {
        registry.register(name, HELP, Counter::<u64>::default());
    }
    for name in BARE_COUNTERS {
        registry.register(name, HELP, crate::resources::metrics::BareCounter::default());
    }
    for name in HISTOGRAMS {
        registry.register(name, HELP, histogram([1.0]));
    }
}

/// What cAdvisor measures only with its load reader.
pub(super) fn add_load(out: &mut Exposition, cgroup: &[(&str, &str)]) {
    out.add("container_cpu_load_average_10s", cgroup, 0.0, None);
    out.add("container_cpu_load_d_average_10s", cgroup, 0.0, None);
    for state in TASK_STATES {
        let labels = [cgroup, &[("state", state)]].concat();
        out.add("container_tasks_state", &labels, 0.0, None);
    }
}

/// What cAdvisor measures only if it was built for persistent memory.
pub(super) fn add_persistent_memory(out: &mut Exposition, machine: &[(&str, &str)]) {
    out.add("machine_nvm_avg_power_budget_watts", machine, 0.0, None);
    for mode in ["app_direct_mode", "memory_mode"] {
        let labels = [machine, &[("mode", mode)]].concat();
        out.add("machine_nvm_capacity", &labels, 0.0, None);
    }
}
