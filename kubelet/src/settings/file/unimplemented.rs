//! The KubeletConfiguration fields and flags that are not implemented, each with its reason.

use keelson_base::settings::{Flag, Setting, Table, switch, valued};

/// A field whose zero value, which tools write out, means "unset".
const fn field(name: &'static str, reason: &'static str) -> Setting {
    valued(name, reason).harmless(&["0", "0s"])
}

/// A boolean field of a feature that is always off.
const fn off(name: &'static str, reason: &'static str) -> Setting {
    valued(name, reason).harmless(&["false"])
}

const CADVISOR: &str = "cAdvisor is not embedded";
const DAEMON_CGROUPS: &str = "the cgroups of system daemons are left to systemd";
const DEAD_CONTAINERS: &str = "the two newest instances of each container are kept";
const IPTABLES: &str = "the kubelet creates no iptables rules";
const LOCK: &str = "lock files are not implemented";
const LOGGING: &str = "logs go unbuffered to standard error; use --v and --logging-format";
const PROFILING: &str = "debug and profiling endpoints are not served";
const RATE: &str = "requests are limited by concurrency, not by rate";
const ROTATION: &str = "one task rotates logs at a fixed interval";
const URL: &str = "static pods are read only from staticPodPath";
const WATCHED: &str = "changes are watched, not polled";

/// Fields that log a warning or stop the start.
#[rustfmt::skip]
pub const FIELDS: &[Setting] = &[
    valued("configMapAndSecretChangeDetectionStrategy", WATCHED).harmless(&["Watch"]),
    field("containerLogMaxWorkers", ROTATION),
    field("containerLogMonitorInterval", ROTATION),
    valued("contentType", "API requests always use JSON").harmless(&["application/json"]),
    field("cpuManagerReconcilePeriod", WATCHED),
    field("defaultPodSysctls", "this alpha feature is not implemented; set sysctls in each pod"),
    field("draManagerReconcilePeriod", WATCHED),
    off("enableContentionProfiling", PROFILING),
    valued("enableControllerAttachDetach", "the controller manager attaches all volumes").harmless(&["true"]),
    off("enableDebugFlagsHandler", PROFILING),
    off("enableProfilingHandler", PROFILING),
    field("eventBurst", RATE),
    field("eventRecordQPS", RATE),
    field("featureGates", "this kubelet has no switchable features"),
    field("fileCheckFrequency", "manifests are read when they change, and every 20 seconds"),
    field("hairpinMode", "the CNI plugin configures hairpin traffic"),
    field("httpCheckFrequency", URL),
    field("iptablesDropBit", IPTABLES),
    field("iptablesMasqueradeBit", IPTABLES),
    off("kernelMemcgNotification", "memory pressure is checked every 10 seconds"),
    field("kubeAPIBurst", RATE),
    field("kubeAPIQPS", RATE),
    field("kubeReservedCgroup", DAEMON_CGROUPS),
    field("kubeletCgroups", DAEMON_CGROUPS),
    field("logging.flushFrequency", LOGGING),
    valued("logging.format", LOGGING).harmless(&["text"]),
    field("logging.options.json.infoBufferSize", LOGGING),
    off("logging.options.json.splitStream", LOGGING),
    field("logging.options.text.infoBufferSize", LOGGING),
    off("logging.options.text.splitStream", LOGGING),
    field("logging.verbosity", LOGGING),
    field("logging.vmodule", LOGGING),
    field("maxOpenFiles", "set LimitNOFILE in the systemd unit"),
    field("qosReserved", "this alpha feature is not implemented; use memoryReservationPolicy"),
    field("readOnlyPort", "the unauthenticated port is never opened"),
    field("registryBurst", RATE),
    field("registryPullQPS", RATE),
    off("runOnce", "this kubelet runs until it is stopped").refused(),
    field("showHiddenMetricsForVersion", "all metrics are always exposed"),
    field("staticPodURL", URL).refused(),
    field("staticPodURLHeader", URL),
    field("streamingConnectionIdleTimeout", "the container runtime closes idle streams"),
    field("systemCgroups", DAEMON_CGROUPS),
    field("systemReservedCgroup", DAEMON_CGROUPS),
    field("tracing", "tracing is not implemented"),
    valued("userNamespaces.idsPerPod", "each pod gets 65536 ids").harmless(&["65536"]),
    field("volumePluginDir", "FlexVolume is not implemented"),
    field("volumeStatsAggPeriod", "volume statistics are cached for one minute"),
];

/// Flags that have no configuration field.
#[derive(Clone, Debug)]
pub struct UnimplementedFlags;

impl Table for UnimplementedFlags {
    const FLAGS: &'static [&'static [Flag]] = &[&[
        valued("application-metrics-count-limit", CADVISOR),
        valued("boot-id-file", CADVISOR),
        valued("container-hints", CADVISOR),
        valued("containerd", CADVISOR),
        valued("containerd-namespace", CADVISOR),
        switch("enable-load-reader", CADVISOR),
        valued("event-storage-age-limit", CADVISOR),
        valued("event-storage-event-limit", CADVISOR),
        switch("exit-on-lock-contention", LOCK),
        switch(
            "experimental-allocatable-ignore-eviction",
            "hard eviction thresholds always reduce allocatable",
        ),
        valued("experimental-mounter-path", "mount helpers are looked up in PATH"),
        valued("global-housekeeping-interval", CADVISOR),
        valued("housekeeping-interval", CADVISOR),
        valued("lock-file", LOCK),
        switch("log-cadvisor-usage", CADVISOR),
        valued("log-flush-frequency", LOGGING),
        valued("log-json-info-buffer-size", LOGGING),
        switch("log-json-split-stream", LOGGING),
        valued("log-text-info-buffer-size", LOGGING),
        switch("log-text-split-stream", LOGGING),
        valued("machine-id-file", CADVISOR),
        valued("manifest-url-header", URL),
        valued("maximum-dead-containers", DEAD_CONTAINERS),
        valued("maximum-dead-containers-per-container", DEAD_CONTAINERS),
        valued("minimum-container-ttl-duration", DEAD_CONTAINERS),
        valued(
            "pod-infra-container-image",
            "the container runtime chooses the sandbox image",
        ),
        valued("runtime-cgroups", DAEMON_CGROUPS),
        valued("storage-driver-buffer-duration", CADVISOR),
        valued("storage-driver-db", CADVISOR),
        valued("storage-driver-host", CADVISOR),
        valued("storage-driver-password", CADVISOR),
        switch("storage-driver-secure", CADVISOR),
        valued("storage-driver-table", CADVISOR),
        valued("storage-driver-user", CADVISOR),
        valued("vmodule", LOGGING),
    ]];
}
