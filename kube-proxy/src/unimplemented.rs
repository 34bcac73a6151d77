//! The fields of KubeProxyConfiguration that have no effect, and the reasons that they share with flags.

use keelson_base::settings::{Setting, describe_fields, valued};

pub(crate) const MODES: &str = "only the nftables mode is implemented";
pub(crate) const LOOPBACK: &str = "NodePorts are not served on loopback addresses";
pub(crate) const RESYNC: &str = "rules are synced on every change, and checked every 30 s";
pub(crate) const BIND: &str = "failing to bind the health or metrics port is always fatal";
pub(crate) const OOM: &str = "set OOMScoreAdjust= in the systemd unit";
pub(crate) const OBSOLETE: &str = "upstream does not use it either";
pub(crate) const LOCAL: &str = "traffic from pods is recognized by CIDR only";
const CLIENT: &str = "API requests always use JSON and are not rate limited";
const LOGGING: &str = "logging is configured by -v and --logging-format";
const WINDOWS: &str = "Windows is not supported";

/// Fields without effect. The zero values that generated files contain cause no warning.
pub(crate) const UNIMPLEMENTED: &[Setting] = &[
    valued("bindAddressHardFail", BIND).harmless(&["true"]),
    valued("clientConnection.acceptContentTypes", CLIENT),
    valued("clientConnection.burst", CLIENT),
    valued("clientConnection.contentType", CLIENT).harmless(&["application/json"]),
    valued("clientConnection.qps", CLIENT),
    valued("configSyncPeriod", RESYNC),
    valued("detectLocal", LOCAL),
    valued("enableProfiling", "profiling endpoints are not served"),
    valued("featureGates", "use --feature-gates"),
    valued("iptables.localhostNodePorts", LOOPBACK),
    valued("iptables.syncPeriod", RESYNC),
    valued("ipvs", MODES),
    valued("logging", LOGGING),
    valued("nftables.syncPeriod", RESYNC),
    valued("oomScoreAdj", OOM),
    valued("portRange", OBSOLETE),
    valued("showHiddenMetricsForVersion", "all metrics are always exposed"),
    valued("windowsRunAsService", WINDOWS),
    valued("winkernel", WINDOWS),
];

/// The section of `--help` about the file.
pub(crate) fn help() -> String {
    describe_fields("KubeProxyConfiguration", UNIMPLEMENTED)
}
