//! kube-proxy's flags, upstream's names.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{ArgAction, Parser};
use ipnet::IpNet;
use keelson_base::settings::{COMMON, Flag, Gate, Table, Unused, switch, valued};
use keelson_base::zpages;

use crate::unimplemented::{BIND, LOCAL, LOOPBACK, MODES, OBSOLETE, OOM, RESYNC};

/// Forwards traffic for Service addresses to their endpoints.
#[derive(Parser, Clone, Debug)]
#[command(name = "kube-proxy", version = keelson_base::version::FULL, args_override_self = true,
          after_long_help = crate::unimplemented::help())]
pub struct Flags {
    /// The path to the configuration file.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Write the default configuration values to this file and exit.
    #[arg(long)]
    pub write_config_to: Option<PathBuf>,
    /// Path to a kubeconfig file. Defaults to the in-cluster configuration.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// The address of the Kubernetes API server (overrides any value in kubeconfig).
    #[arg(long)]
    pub master: Option<String>,
    /// Name of this node. Defaults to the hostname.
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// Proxy mode. iptables and ipvs run on nftables, with a warning.
    #[arg(long, default_value = "nftables", value_parser = MODE_NAMES)]
    pub proxy_mode: String,
    /// How traffic from pods is recognized: ClusterCIDR or NodeCIDR. Other modes fall back to ClusterCIDR.
    #[arg(long, default_value = "ClusterCIDR")]
    pub detect_local_mode: String,
    /// The CIDR range of the pods in the cluster; two, comma-separated, for dual stack.
    #[arg(long, value_delimiter = ',')]
    pub cluster_cidr: Vec<IpNet>,
    /// Overrides the node's primary address.
    #[arg(long)]
    pub bind_address: Option<std::net::IpAddr>,
    /// The address and port for the health check server; empty disables it.
    #[arg(long, default_value = "0.0.0.0:10256")]
    pub healthz_bind_address: String,
    /// The address and port for the metrics server; empty disables it.
    #[arg(long, default_value = "127.0.0.1:10249")]
    pub metrics_bind_address: String,
    /// CIDRs of the interface addresses that serve NodePorts, or `primary`. Defaults to `primary` in nftables mode, else all.
    #[arg(long, value_delimiter = ',')]
    pub nodeport_addresses: Vec<String>,
    /// Masquerade all traffic sent to service cluster IPs.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub masquerade_all: bool,
    /// Bit of the packet mark that selects packets for masquerading.
    #[arg(long = "nftables-masquerade-bit", visible_alias = "iptables-masquerade-bit", default_value_t = 14,
          value_parser = clap::value_parser!(u32).range(0..32))]
    pub masquerade_bit: u32,
    /// Minimum interval between rule updates.
    #[arg(
        long = "nftables-min-sync-period",
        visible_alias = "iptables-min-sync-period",
        default_value = "50ms"
    )]
    pub min_sync_period: String,
    /// Maximum number of NAT connections to track per CPU core (0 to leave the limit as it is).
    #[arg(long, default_value_t = 32768)]
    pub conntrack_max_per_core: u32,
    /// Minimum number of conntrack entries to allocate.
    #[arg(long, default_value_t = 131_072)]
    pub conntrack_min: u32,
    /// Idle timeout for established TCP connections (0s to leave it as it is).
    #[arg(long, default_value = "24h")]
    pub conntrack_tcp_timeout_established: String,
    /// NAT timeout for TCP connections in the CLOSE_WAIT state (0s to leave it as it is).
    #[arg(long, default_value = "1h")]
    pub conntrack_tcp_timeout_close_wait: String,
    /// Do not mark out-of-window TCP packets as invalid.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub conntrack_tcp_be_liberal: bool,
    /// Idle timeout for UNREPLIED UDP connections (0s to leave it as it is).
    #[arg(long, default_value = "0s")]
    pub conntrack_udp_timeout: String,
    /// Idle timeout for ASSURED UDP connections (0s to leave it as it is).
    #[arg(long, default_value = "0s")]
    pub conntrack_udp_timeout_stream: String,
    /// Remove the nftables rules and exit.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub cleanup: bool,
    /// Set the sysctls, which needs full root privileges, and exit.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        default_value_t = false)]
    pub init_only: bool,
    #[command(flatten)]
    pub unused: Unused<Unneeded>,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}

/// The accepted values of `--proxy-mode`.
pub(crate) const MODE_NAMES: [&str; 4] = ["nftables", "iptables", "ipvs", ""];

impl Flags {
    pub(crate) fn asks_for_other_mode(&self) -> bool {
        matches!(self.proxy_mode.as_str(), "iptables" | "ipvs")
    }

    pub(crate) fn warn_about_modes(&self) {
        if self.asks_for_other_mode() {
            let mode = &self.proxy_mode;
            tracing::warn!("proxy mode {mode} is not implemented; using nftables. {LOOPBACK}");
        }
        let mode = self.detect_local_mode.as_str();
        if !matches!(mode, "" | "ClusterCIDR" | "NodeCIDR") {
            tracing::warn!("detect-local mode {mode} is not implemented; using ClusterCIDR");
        }
        self.doubtful_values()
            .for_each(|warning| tracing::warn!("{warning}"));
    }

    /// Upstream refuses these values, but earlier releases started with them.
    fn doubtful_values(&self) -> impl Iterator<Item = &'static str> {
        let lacks_port = |text| matches!(listen_address(text, 1), Ok(Some(address)) if address.port() == 0);
        let checks = [
            (
                !matches!(
                    self.cluster_cidr[..],
                    [] | [_] | [IpNet::V4(_), IpNet::V6(_)] | [IpNet::V6(_), IpNet::V4(_)]
                ),
                "clusterCIDR should have at most one range of each IP family",
            ),
            (
                lacks_port(&self.healthz_bind_address),
                "healthzBindAddress has port 0, so its port is random",
            ),
            (
                lacks_port(&self.metrics_bind_address),
                "metricsBindAddress has port 0, so its port is random",
            ),
        ];
        checks
            .into_iter()
            .filter_map(|(holds, warning)| holds.then_some(warning))
    }
}

/// Upstream flags that are not implemented.
#[derive(Clone, Debug)]
pub struct Unneeded;

impl Table for Unneeded {
    const FLAGS: &'static [&'static [Flag]] = &[
        COMMON,
        &[
            switch("bind-address-hard-fail", BIND),
            valued("config-sync-period", RESYNC),
            valued("boot-id-file", OBSOLETE),
            valued("machine-id-file", OBSOLETE),
            valued("pod-bridge-interface", LOCAL),
            valued("pod-interface-name-prefix", LOCAL),
            valued("healthz-port", "use --healthz-bind-address"),
            valued("metrics-port", "use --metrics-bind-address"),
            valued("proxy-port-range", OBSOLETE),
            valued("oom-score-adj", OOM),
            switch("iptables-localhost-nodeports", LOOPBACK).harmless(&["false"]),
            valued("iptables-sync-period", RESYNC),
            valued("ipvs-sync-period", MODES),
            valued("ipvs-min-sync-period", MODES),
            valued("ipvs-scheduler", MODES),
            valued("ipvs-exclude-cidrs", MODES),
            switch("ipvs-strict-arp", MODES),
            valued("ipvs-tcp-timeout", MODES),
            valued("ipvs-tcpfin-timeout", MODES),
            valued("ipvs-udp-timeout", MODES),
        ],
    ];
    const GATES: &'static [Gate] = &[zpages::FLAGZ, zpages::STATUSZ];
}

/// An address to listen on; `None` is nowhere.
pub fn listen_address(text: &str, default_port: u16) -> anyhow::Result<Option<SocketAddr>> {
    if text.is_empty() {
        return Ok(None);
    }
    if let Ok(ip) = text.parse() {
        return Ok(Some(SocketAddr::new(ip, default_port)));
    }
    text.parse()
        .map(Some)
        .map_err(|_| anyhow::anyhow!("{text:?} is not an address and port"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every flag of upstream's reference of 1.36, but `--help` and `--version`.
    const UPSTREAM: &str = "--bind-address=0.0.0.0 --bind-address-hard-fail --cleanup \
        --cluster-cidr=10.0.0.0/8 --config=/x --config-sync-period=15m0s --conntrack-max-per-core=32768 \
        --conntrack-min=131072 --conntrack-tcp-be-liberal --conntrack-tcp-timeout-close-wait=1h0m0s \
        --conntrack-tcp-timeout-established=24h0m0s --conntrack-udp-timeout=30s \
        --conntrack-udp-timeout-stream=1m --detect-local-mode=ClusterCIDR --feature-gates=AllAlpha=false \
        --healthz-bind-address=0.0.0.0:10256 --healthz-port=10256 --hostname-override=n --init-only \
        --iptables-localhost-nodeports=false --iptables-masquerade-bit=14 --iptables-min-sync-period=1s \
        --iptables-sync-period=30s --ipvs-exclude-cidrs=10.0.0.0/8 --ipvs-min-sync-period=0s \
        --ipvs-scheduler=rr --ipvs-strict-arp --ipvs-sync-period=30s --ipvs-tcp-timeout=0s \
        --ipvs-tcpfin-timeout=0s --ipvs-udp-timeout=0s --kube-api-burst=10 \
        --kube-api-content-type=application/json --kube-api-qps=5 --kubeconfig=/x --log-flush-frequency=5s \
        --log-text-info-buffer-size=0 --log-text-split-stream --logging-format=text --masquerade-all \
        --master=https://host:6443 --metrics-bind-address=127.0.0.1:10249 --metrics-port=10249 \
        --nodeport-addresses=primary --oom-score-adj=-999 --pod-bridge-interface=x \
        --pod-interface-name-prefix=x --profiling --proxy-mode=nftables --proxy-port-range=1-2 \
        --show-hidden-metrics-for-version=1.35 -v=2 --vmodule=a=1 --write-config-to=/x --boot-id-file=/x \
        --machine-id-file=/x --proxy-mode=iptables --proxy-mode=ipvs";

    #[test]
    fn upstreams_flags_are_taken_and_others_refused() {
        let parse =
            |line: &str| Flags::try_parse_from(std::iter::once("kube-proxy").chain(line.split_whitespace()));
        parse(UPSTREAM).unwrap();
        // Each by itself, so that none hides behind another.
        for flag in UPSTREAM.split_whitespace() {
            parse(flag).unwrap();
        }
        assert!(parse("--no-such-flag").is_err());
    }

    #[test]
    fn doubtful_ranges_and_ports_warn() {
        for (flag, count) in [
            ("--cluster-cidr=10.1.0.0/16,fd00::/64", 0),
            ("--cluster-cidr=10.1.0.0/16,10.2.0.0/16", 1),
            ("--healthz-bind-address=127.0.0.1", 0),
            ("--metrics-bind-address=127.0.0.1:0", 1),
        ] {
            assert_eq!(
                Flags::parse_from(["kube-proxy", flag]).doubtful_values().count(),
                count,
                "{flag}"
            );
        }
    }
}
