//! Counters and durations that are recorded all over the kubelet, under upstream's names. There is one set per process.

use super::metrics::POD_START_BUCKETS;
use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

pub(crate) type Labels = Vec<(&'static str, String)>;
type Level = Gauge<f64, AtomicU64>;
type Counters = Family<Labels, Counter>;
type Levels = Family<Labels, Gauge>;
type Timings = Family<Labels, Histogram>;

const FAST: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const SLOW: [f64; 13] = [
    0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0,
];
const MILLISECONDS: [f64; 9] = [10.0, 50.0, 100.0, 500.0, 1e3, 5e3, 1e4, 6e4, 3e5];
const COUNTS: [f64; 5] = [1.0, 2.0, 4.0, 8.0, 16.0];

pub(crate) static ACTIVITY: LazyLock<Activity> = LazyLock::new(Activity::new);

macro_rules! metrics {
    ($($field:ident: $kind:ty = $initial:expr, $name:literal, $help:literal;)*) => {
        pub(crate) struct Activity {
            $(#[doc = $help] pub $field: $kind,)*
        }

        impl Activity {
            fn new() -> Self {
                Self { $($field: $initial,)* }
            }

            pub fn register(&self, registry: &Registry) {
                $(registry.register($name, $help, self.$field.clone());)*
                // A rate must see the first restart.
                for is_static in ["", "true"] {
                    count_by(&self.restarted_pods, &[("static", is_static)], 0);
                }
            }
        }
    };
}

metrics! {
    memory_min: Gauge = Gauge::default(), "kubelet_memory_qos_node_memory_min_bytes",
        "Memory of Guaranteed pods that is never reclaimed";
    memory_low: Gauge = Gauge::default(), "kubelet_memory_qos_node_memory_low_bytes",
        "Memory of Burstable pods that is reclaimed last";
    started_pods: Counter = Counter::default(), "kubelet_started_pods",
        "Sandboxes that were started";
    started_pod_errors: Counter = Counter::default(), "kubelet_started_pods_errors",
        "Sandboxes that failed to start";
    started_user_namespaces: Counter = Counter::default(), "kubelet_started_user_namespaced_pods",
        "Sandboxes with a user namespace that were started";
    started_user_namespace_errors: Counter = Counter::default(), "kubelet_started_user_namespaced_pods_errors",
        "Sandboxes with a user namespace that failed to start";
    sandbox_seconds: Timings = timings(|| histogram(FAST)), "kubelet_run_podsandbox_duration_seconds",
        "Duration of RunPodSandbox by runtime handler";
    sandbox_errors: Counters = Counters::default(), "kubelet_run_podsandbox_errors",
        "Failures of RunPodSandbox by runtime handler";
    started_containers: Counters = Counters::default(), "kubelet_started_containers",
        "Attempts to start a container";
    started_container_errors: Counters = Counters::default(), "kubelet_started_containers_errors",
        "Failed attempts to start a container";
    image_volumes: Counter = Counter::default(), "kubelet_image_volume_requested",
        "Image volumes of containers that were to start";
    image_volumes_mounted: Counter = Counter::default(), "kubelet_image_volume_mounted_succeed",
        "Image volumes of containers that started";
    image_volume_errors: Counter = Counter::default(), "kubelet_image_volume_mounted_errors",
        "Image volumes of containers that failed to start";
    image_pulls: Timings = timings(|| histogram(SLOW)), "kubelet_image_pull_duration_seconds",
        "Duration of image pulls by image size";
    http_fallbacks: Counter = Counter::default(), "kubelet_lifecycle_handler_http_fallbacks",
        "HTTPS hooks that were repeated over HTTP";
    interrupted_sleeps: Counter = Counter::default(), "kubelet_sleep_action_terminated_early",
        "Sleep hooks that the grace period ended";
    rejections: Counters = Counters::default(), "kubelet_admission_rejections",
        "Pods that failed admission, by reason";
    restarted_pods: Counters = Counters::default(), "kubelet_restarted_pods",
        "Pods that were recreated with the same uid";
    orphaned_pods: Counter = Counter::default(), "kubelet_orphaned_runtime_pods",
        "Running sandboxes that belonged to no pod";
    orphaned_directories: Level = Level::default(), "kubelet_orphan_pod_cleaned_volumes",
        "Orphaned pod directories in the last collection";
    orphaned_directory_errors: Level = Level::default(), "kubelet_orphan_pod_cleaned_volumes_errors",
        "Orphaned pod directories that the last collection failed to remove";
    containers_per_pod: Histogram = histogram(COUNTS), "kubelet_containers_per_pod_count",
        "Containers of each new pod";
    worker_start: Histogram = histogram(FAST), "kubelet_pod_worker_start_duration_seconds",
        "Seconds from seeing a pod until its worker runs";
    pod_start_total: Histogram = histogram(POD_START_BUCKETS), "kubelet_pod_start_total_duration_seconds",
        "Seconds from a pod's creation until all its containers run";
    pod_start_sli: Histogram = histogram(POD_START_BUCKETS), "kubelet_pod_start_sli_duration_seconds",
        "Seconds from a pod's creation until all its containers run, without image pulls";
    first_network_pod: Level = Level::default(), "kubelet_first_network_pod_start_sli_duration_seconds",
        "Start latency of the first pod on the pod network";
    status_updates: Histogram = histogram(FAST), "kubelet_pod_status_sync_duration_seconds",
        "Duration of pod status updates, with the wait for a turn";
    requested_resizes: Counters = Counters::default(), "kubelet_container_requested_resizes",
        "Requested changes of containers' resources";
    resizes: Timings = timings(|| histogram(MILLISECONDS)), "kubelet_pod_resize_duration_milliseconds",
        "Duration of resizes by result";
    pinning_requests: Counter = Counter::default(), "kubelet_cpu_manager_pinning_requests",
        "Assignments of exclusive CPUs";
    pinning_errors: Counter = Counter::default(), "kubelet_cpu_manager_pinning_errors",
        "Failed assignments of exclusive CPUs";
    memory_pinning_requests: Counter = Counter::default(), "kubelet_memory_manager_pinning_requests",
        "Pods whose memory was to be pinned";
    memory_pinning_errors: Counter = Counter::default(), "kubelet_memory_manager_pinning_errors",
        "Pods whose memory could not be pinned";
    alignments: Counter = Counter::default(), "kubelet_topology_manager_admission_requests",
        "Pods whose CPUs, memory and devices were to be placed";
    alignment_errors: Counter = Counter::default(), "kubelet_topology_manager_admission_errors",
        "Pods whose CPUs, memory and devices could not be placed";
    alignment_ms: Histogram = histogram(COUNTS), "kubelet_topology_manager_admission_duration_ms",
        "Milliseconds that placing a pod took";
    exclusive_cpus: Level = Level::default(), "kubelet_cpu_manager_exclusive_cpu_allocation_count",
        "CPUs that are assigned exclusively";
    shared_millicores: Level = Level::default(), "kubelet_cpu_manager_shared_pool_size_millicores",
        "Size of the shared CPU pool under the static policy";
    outdated_runtime: Levels = Levels::default(), "kubelet_cri_losing_support",
        "The version of upstream's kubelet that will refuse this container runtime";
    last_listing: Level = Level::default(), "kubelet_pleg_last_seen_seconds",
        "When the runtime's containers were last listed";
    shutdown_start: Level = Level::default(), "kubelet_graceful_shutdown_start_time_seconds",
        "When the last graceful shutdown began";
    shutdown_end: Level = Level::default(), "kubelet_graceful_shutdown_end_time_seconds",
        "When the last graceful shutdown ended";
    before_kubelet: Level = Level::default(), "kubelet_node_startup_pre_kubelet_duration_seconds",
        "Seconds from boot until the kubelet started";
    before_registration: Level = Level::default(), "kubelet_node_startup_pre_registration_duration_seconds",
        "Seconds from the kubelet's start until it began to register";
    registration: Level = Level::default(), "kubelet_node_startup_registration_duration_seconds",
        "Seconds that the node's registration took";
    after_registration: Level = Level::default(), "kubelet_node_startup_post_registration_duration_seconds",
        "Seconds from registration until the node was ready";
    node_startup: Level = Level::default(), "kubelet_node_startup_duration_seconds",
        "Seconds from boot until the node was ready";
    requests: Counters = Counters::default(), "kubelet_http_requests",
        "Requests to the kubelet's server";
    request_seconds: Timings = timings(|| histogram(FAST)), "kubelet_http_requests_duration_seconds",
        "Seconds until the kubelet's server began its response";
    requests_in_flight: Levels = Levels::default(), "kubelet_http_inflight_requests",
        "Requests whose response has not begun";
    plugins: Levels = Levels::default(), "plugin_manager_total_plugins",
        "Plugin sockets that exist and that are registered";
    pod_certificates: Levels = Levels::default(), "kubelet_podcertificate_states",
        "podCertificate sources by signer and state";
    csi_calls: Timings = timings(|| histogram(SLOW)), "csi_operations_seconds",
        "Duration of calls to CSI drivers";
    claim_operations: Timings = timings(|| histogram(FAST)), "dra_operations_duration_seconds",
        "Duration of preparing and unpreparing a pod's ResourceClaims";
    volume_operations: Timings = timings(|| histogram(SLOW)), "volume_operation_total_seconds",
        "Seconds from the first attempt to mount a volume until it is mounted";
    volume_measurements: Timings = timings(|| histogram(FAST)),
    "kubelet_volume_metric_collection_duration_seconds",
        "Duration of measuring a volume's usage";
}

fn timings(buckets: fn() -> Histogram) -> Timings {
    Family::new_with_constructor(buckets)
}

pub(crate) fn labels(pairs: &[(&'static str, &str)]) -> Labels {
    pairs
        .iter()
        .map(|(name, value)| (*name, (*value).to_owned()))
        .collect()
}

pub(crate) fn count(family: &Counters, pairs: &[(&'static str, &str)]) {
    count_by(family, pairs, 1);
}

fn count_by(family: &Counters, pairs: &[(&'static str, &str)], amount: u64) {
    family.get_or_create(&labels(pairs)).inc_by(amount);
}

/// Adds one to a gauge while it lives. The series is removed with its last member.
pub(crate) struct Counted(&'static Levels, Labels);

impl Counted {
    pub(crate) fn new(family: &'static Levels, labels: Labels) -> Self {
        family.get_or_create(&labels).inc();
        Self(family, labels)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let before = self.0.get_or_create(&self.1).dec();
        if before == 1 {
            self.0.remove(&self.1);
        }
    }
}

/// Records the seconds since `started`.
pub(crate) fn time(family: &Timings, pairs: &[(&'static str, &str)], started: Instant) {
    family
        .get_or_create(&labels(pairs))
        .observe(started.elapsed().as_secs_f64());
}

/// Times `PrepareResources` or `UnprepareResources`.
pub(crate) async fn claim_operation<E>(
    name: &str,
    operation: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let (started, result) = (Instant::now(), operation.await);
    let pairs = [
        ("is_error", &*result.is_err().to_string()),
        ("operation_name", name),
    ];
    time(&ACTIVITY.claim_operations, &pairs, started);
    result
}

/// A pod chooses the names of its extended resources and the sizes of its huge pages, so those share one label.
pub(crate) fn rejection_label(reason: &str) -> &str {
    match reason.strip_prefix("OutOf") {
        None | Some("cpu" | "memory" | "ephemeral-storage" | "pods") => reason,
        Some(_) => "OutOfExtendedResources",
    }
}

pub(crate) fn image_pull(bytes: u64, started: Instant) {
    time(
        &ACTIVITY.image_pulls,
        &[("image_size_in_bytes", &image_size_class(bytes))],
        started,
    );
}

/// Upstream's label for the size of an image.
fn image_size_class(bytes: u64) -> String {
    const BOUNDS: [(u64, &str); 12] = [
        (0, "0"),
        (10 << 20, "10MB"),
        (100 << 20, "100MB"),
        (500 << 20, "500MB"),
        (1 << 30, "1GB"),
        (5 << 30, "5GB"),
        (10 << 30, "10GB"),
        (20 << 30, "20GB"),
        (30 << 30, "30GB"),
        (40 << 30, "40GB"),
        (60 << 30, "60GB"),
        (100 << 30, "100GB"),
    ];
    let pair = BOUNDS.windows(2).find(|pair| bytes <= pair[1].0);
    pair.map_or("GT100GB".into(), |pair| format!("{}-{}", pair[0].1, pair[1].1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_label_values() {
        let (activity, registry) = (Activity::new(), Registry::default());
        activity.register(&registry);
        count(&activity.rejections, &[("reason", "a\"b\n")]);
        let text = registry.render_registered();
        assert!(
            text.contains(r#"kubelet_admission_rejections_total{reason="a\"b\n"} 1"#),
            "{text}"
        );
    }

    #[test]
    fn classifies_image_sizes() {
        let classes = [1000, 200 << 20, 200 << 30].map(image_size_class);
        assert_eq!(classes, ["0-10MB", "100MB-500MB", "GT100GB"]);
    }

    #[test]
    fn rejections_name_no_resource_that_a_pod_makes_up() {
        let labels = ["NodePorts", "OutOfcpu", "OutOfhugepages-7", "OutOfa.test/b"].map(rejection_label);
        assert_eq!(labels[..2], ["NodePorts", "OutOfcpu"]);
        assert_eq!(labels[2..], ["OutOfExtendedResources"; 2]);
    }
}
