//! kube-scheduler's flags, upstream's names.

use std::path::PathBuf;

use clap::{ArgAction, Parser};
use keelson_base::settings::{COMMON, Flag, Gate, Table, Unused};
use keelson_base::zpages;
use serde_json::{Value, json};

/// Assigns pods to nodes.
#[derive(Parser, Clone, Debug)]
#[command(name = "kube-scheduler", version = keelson_base::version::FULL, args_override_self = true)]
#[command(after_long_help = crate::config::help())]
pub struct Flags {
    /// The path to the configuration file.
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Write the configuration values to this file and exit.
    #[arg(long)]
    pub write_config_to: Option<PathBuf>,
    /// Path to kubeconfig file with authorization and master location information. Defaults to the in-cluster service account.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// The address of the Kubernetes API server (overrides any value in kubeconfig).
    #[arg(long)]
    pub master: Option<String>,
    /// The port on which to serve HTTPS with authentication and authorization; 0 to not serve at all.
    #[arg(long, default_value_t = 10259)]
    pub secure_port: u16,
    #[command(flatten)]
    pub serving: keelson_serving::Flags,
    /// Start a leader election client and gain leadership before scheduling.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true,
          default_missing_value = "true", default_value = "true")]
    pub leader_elect: bool,
    /// Time after which another replica may take over a lease that was not renewed.
    #[arg(long, default_value = "15s")]
    pub leader_elect_lease_duration: String,
    /// Time after which a leader that cannot renew its lease exits.
    #[arg(long, default_value = "10s")]
    pub leader_elect_renew_deadline: String,
    /// Interval between attempts to acquire or renew the lease.
    #[arg(long, default_value = "2s")]
    pub leader_elect_retry_period: String,
    /// Lock type.
    #[arg(long, default_value = "leases", value_parser = ["leases"])]
    pub leader_elect_resource_lock: String,
    /// The name of the lease.
    #[arg(long, default_value = "kube-scheduler")]
    pub leader_elect_resource_name: String,
    /// The namespace of the lease.
    #[arg(long, default_value = "kube-system")]
    pub leader_elect_resource_namespace: String,
    /// Time after which an unschedulable pod is retried even if the cluster has not changed.
    #[arg(long, default_value = "5m0s")]
    pub pod_max_in_unschedulable_pods_duration: String,
    #[command(flatten)]
    pub unused: Unused<Unneeded>,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}

/// What upstream's scheduler takes and this one has no use for.
#[derive(Clone, Debug)]
pub struct Unneeded;

impl Table for Unneeded {
    const FLAGS: &'static [&'static [Flag]] = &[COMMON, keelson_serving::UNUSED];
    const GATES: &'static [Gate] = &[zpages::FLAGZ, zpages::STATUSZ];
}

impl Flags {
    /// The flags as the configuration file that says the same.
    pub fn configuration(&self) -> Value {
        json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1",
            "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": self.kubeconfig.clone().unwrap_or_default()},
            "leaderElection": {
                "leaderElect": self.leader_elect,
                "leaseDuration": self.leader_elect_lease_duration,
                "renewDeadline": self.leader_elect_renew_deadline,
                "retryPeriod": self.leader_elect_retry_period,
                "resourceLock": self.leader_elect_resource_lock,
                "resourceName": self.leader_elect_resource_name,
                "resourceNamespace": self.leader_elect_resource_namespace,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every flag of upstream's reference of 1.36, but `--help` and `--version`.
    const UPSTREAM: &str = "--allow-metric-labels=m,l=a --allow-metric-labels-manifest=/x \
        --authentication-kubeconfig=/x --authentication-skip-lookup --authentication-token-webhook-cache-ttl=10s \
        --authentication-tolerate-lookup-failure --authorization-always-allow-paths=/healthz,/readyz,/livez \
        --authorization-kubeconfig=/x --authorization-webhook-cache-authorized-ttl=10s \
        --authorization-webhook-cache-unauthorized-ttl=10s --bind-address=0.0.0.0 --cert-dir=/x --client-ca-file=/x \
        --config=/x --contention-profiling --disable-http2-serving --disabled-metrics=m --emulated-version=1.36 \
        --feature-gates=AllAlpha=false,AllBeta=false --http2-max-streams-per-connection=5 --kube-api-burst=100 \
        --kube-api-content-type=application/vnd.kubernetes.protobuf --kube-api-qps=50 --kubeconfig=/x --leader-elect \
        --leader-elect-lease-duration=15s --leader-elect-renew-deadline=10s --leader-elect-resource-lock=leases \
        --leader-elect-resource-name=kube-scheduler --leader-elect-resource-namespace=kube-system \
        --leader-elect-retry-period=2s --log-flush-frequency=5s --log-text-info-buffer-size=0 --log-text-split-stream \
        --logging-format=text --master=https://host:6443 --min-compatibility-version=1.35 --permit-address-sharing \
        --permit-port-sharing --pod-max-in-unschedulable-pods-duration=5m0s --profiling=false \
        --requestheader-allowed-names=a --requestheader-client-ca-file=/x --requestheader-extra-headers-prefix=a \
        --requestheader-group-headers=a --requestheader-uid-headers=a --requestheader-username-headers=a \
        --secure-port=10259 --show-hidden-metrics-for-version=1.35 --tls-cert-file=/x --tls-private-key-file=/x \
        --tls-cipher-suites=TLS_AES_128_GCM_SHA256 --tls-curve-preferences=29 --tls-min-version=VersionTLS12 \
        --tls-sni-cert-key=/x,/y -v=2 --vmodule=a=1 --write-config-to=/x";

    #[test]
    fn upstreams_flags_are_taken_and_others_refused() {
        let parse = |line: &str| {
            Flags::try_parse_from(std::iter::once("kube-scheduler").chain(line.split_whitespace()))
        };
        parse(UPSTREAM).unwrap();
        // Each by itself, so that none hides behind another.
        for flag in UPSTREAM
            .split_whitespace()
            .filter(|flag| !flag.starts_with("--tls-"))
        {
            parse(flag).unwrap();
        }
        assert!(parse("--leader-elect-resource-lock=endpoints").is_err());
        assert!(parse("--no-such-flag").is_err());
    }
}
