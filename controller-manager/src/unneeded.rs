//! Upstream flags that are accepted and have no effect.

use keelson_base::settings::{COMMON, Flag, Gate, Table, switch, valued};
use keelson_base::zpages;

/// To be flattened into the flags.
#[derive(Clone, Debug)]
pub struct Unneeded;

impl Table for Unneeded {
    const FLAGS: &'static [&'static [Flag]] = &[COMMON, keelson_serving::UNUSED, OWN];
    const GATES: &'static [Gate] = &[zpages::FLAGZ, zpages::STATUSZ];
}

const CLOUD: &str = "run an external cloud-controller-manager instead";
const VOLUMES: &str = "in-tree volume plugins are not implemented";
const AUTOSCALING: &str = "the autoscaler always uses upstream's default";
const EVENTS: &str = "updates are not batched";
const LISTS: &str = "--min-resync-period sets the interval of all controllers";
const MIGRATION: &str = "leader migration is not implemented";

const OWN: &[Flag] = &[
    switch("allow-untagged-cloud", CLOUD),
    valued("node-sync-period", CLOUD),
    valued("attach-detach-reconcile-sync-period", LISTS),
    valued("cloud-config", CLOUD),
    valued("cloud-provider", CLOUD).harmless(&["", "external"]),
    valued("concurrent-service-syncs", CLOUD),
    valued(
        "concurrent-validating-admission-policy-status-syncs",
        "this controller has one worker",
    ),
    switch("configure-cloud-routes", CLOUD).harmless(&["false"]),
    valued("controller-shutdown-timeout", "the timeout is always one second"),
    valued("controller-start-interval", "all controllers start at once").harmless(&["0", "0s"]),
    switch("disable-attach-detach-reconcile-sync", LISTS),
    switch(
        "enable-dynamic-provisioning",
        "claims are always offered to external provisioners",
    )
    .harmless(&["true"]),
    switch("enable-hostpath-provisioner", VOLUMES).harmless(&["false"]),
    switch("enable-leader-migration", MIGRATION).harmless(&["false"]),
    valued("endpoint-updates-batch-period", EVENTS).harmless(&["0", "0s"]),
    valued("endpointslice-updates-batch-period", EVENTS).harmless(&["0", "0s"]),
    valued("external-cloud-volume-plugin", CLOUD),
    valued("flex-volume-plugin-dir", VOLUMES),
    valued("horizontal-pod-autoscaler-cpu-initialization-period", AUTOSCALING).harmless(&["5m", "5m0s"]),
    valued("horizontal-pod-autoscaler-initial-readiness-delay", AUTOSCALING).harmless(&["30s"]),
    valued("leader-migration-config", MIGRATION),
    valued("max-endpoints-per-slice", "slices hold up to 100 endpoints").harmless(&["100"]),
    valued("mirroring-endpointslice-updates-batch-period", EVENTS).harmless(&["0", "0s"]),
    valued(
        "mirroring-max-endpoints-per-subset",
        "up to 1000 addresses of a subset are mirrored",
    )
    .harmless(&["1000"]),
    valued("namespace-sync-period", LISTS),
    valued("pv-recycler-increment-timeout-nfs", VOLUMES),
    valued("pv-recycler-minimum-timeout-hostpath", VOLUMES),
    valued("pv-recycler-minimum-timeout-nfs", VOLUMES),
    valued("pv-recycler-pod-template-filepath-hostpath", VOLUMES),
    valued("pv-recycler-pod-template-filepath-nfs", VOLUMES),
    valued("pv-recycler-timeout-increment-hostpath", VOLUMES),
    valued("pvclaimbinder-sync-period", LISTS),
    valued("route-reconciliation-period", CLOUD),
];

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::Flags;

    /// Every flag of upstream's reference of 1.36, but `--help` and `--version`.
    const UPSTREAM: &str = "--allocate-node-cidrs --allow-metric-labels=m,l=a --allow-metric-labels-manifest=/x \
        --attach-detach-reconcile-sync-period=1m0s --authentication-kubeconfig=/x --authentication-skip-lookup \
        --authentication-token-webhook-cache-ttl=10s --authentication-tolerate-lookup-failure \
        --authorization-always-allow-paths=/healthz --authorization-kubeconfig=/x \
        --authorization-webhook-cache-authorized-ttl=10s --authorization-webhook-cache-unauthorized-ttl=10s \
        --bind-address=0.0.0.0 --cert-dir=/x --cidr-allocator-type=RangeAllocator --client-ca-file=/x \
        --cloud-config=/x --cloud-provider=external --cluster-cidr=10.0.0.0/8 --cluster-name=kubernetes \
        --cluster-signing-cert-file=/x --cluster-signing-duration=8760h0m0s --cluster-signing-key-file=/x \
        --cluster-signing-kube-apiserver-client-cert-file=/x --cluster-signing-kube-apiserver-client-key-file=/x \
        --cluster-signing-kubelet-client-cert-file=/x --cluster-signing-kubelet-client-key-file=/x \
        --cluster-signing-kubelet-serving-cert-file=/x --cluster-signing-kubelet-serving-key-file=/x \
        --cluster-signing-legacy-unknown-cert-file=/x --cluster-signing-legacy-unknown-key-file=/x \
        --concurrent-cron-job-syncs=5 --concurrent-daemonset-syncs=2 --concurrent-deployment-syncs=5 \
        --concurrent-device-taint-eviction-syncs=8 --concurrent-disruption-syncs=1 --concurrent-endpoint-syncs=5 \
        --concurrent-ephemeralvolume-syncs=5 --concurrent-gc-syncs=20 --concurrent-horizontal-pod-autoscaler-syncs=5 \
        --concurrent-job-syncs=5 --concurrent-namespace-syncs=10 --concurrent-rc-syncs=5 \
        --concurrent-replicaset-syncs=5 --concurrent-resource-quota-syncs=5 \
        --concurrent-resourceclaim-syncs=50 --concurrent-service-endpoint-syncs=5 \
        --concurrent-service-syncs=1 --concurrent-serviceaccount-token-syncs=5 \
        --concurrent-statefulset-syncs=5 --concurrent-ttl-after-finished-syncs=5 \
        --concurrent-validating-admission-policy-status-syncs=5 --configure-cloud-routes \
        --contention-profiling --controller-shutdown-timeout=10s --controller-start-interval=0s \
        --controllers=* --disable-attach-detach-reconcile-sync --disable-force-detach-on-timeout \
        --disable-http2-serving --disabled-metrics=m --emulated-version=1.36 --enable-dynamic-provisioning \
        --enable-garbage-collector --enable-hostpath-provisioner --enable-leader-migration \
        --endpoint-updates-batch-period=0s --endpointslice-updates-batch-period=0s \
        --external-cloud-volume-plugin=x --feature-gates=AllAlpha=false --flex-volume-plugin-dir=/x \
        --horizontal-pod-autoscaler-cpu-initialization-period=5m0s \
        --horizontal-pod-autoscaler-downscale-stabilization=5m0s \
        --horizontal-pod-autoscaler-initial-readiness-delay=30s --horizontal-pod-autoscaler-sync-period=15s \
        --horizontal-pod-autoscaler-tolerance=0.1 --http2-max-streams-per-connection=5 --kube-api-burst=30 \
        --kube-api-content-type=application/json --kube-api-qps=20 --kubeconfig=/x \
        --large-cluster-size-threshold=50 --leader-elect --leader-elect-lease-duration=15s \
        --leader-elect-renew-deadline=10s --leader-elect-resource-lock=leases \
        --leader-elect-resource-name=x --leader-elect-resource-namespace=kube-system \
        --leader-elect-retry-period=2s --leader-migration-config=/x \
        --legacy-service-account-token-clean-up-period=8760h0m0s --log-flush-frequency=5s \
        --log-text-info-buffer-size=0 --log-text-split-stream --logging-format=text \
        --master=https://host:6443 --max-endpoints-per-slice=100 --min-compatibility-version=1.35 \
        --min-resync-period=12h0m0s --mirroring-concurrent-service-endpoint-syncs=5 \
        --mirroring-endpointslice-updates-batch-period=0s --mirroring-max-endpoints-per-subset=1000 \
        --namespace-sync-period=5m0s --node-cidr-mask-size=24 --node-cidr-mask-size-ipv4=24 \
        --node-cidr-mask-size-ipv6=64 --node-eviction-rate=0.1 --node-monitor-grace-period=50s \
        --node-monitor-period=5s --node-startup-grace-period=1m0s --permit-address-sharing \
        --permit-port-sharing --profiling --pv-recycler-increment-timeout-nfs=30 \
        --pv-recycler-minimum-timeout-hostpath=60 --pv-recycler-minimum-timeout-nfs=300 \
        --pv-recycler-pod-template-filepath-hostpath=/x --pv-recycler-pod-template-filepath-nfs=/x \
        --pv-recycler-timeout-increment-hostpath=30 --pvclaimbinder-sync-period=15s \
        --requestheader-allowed-names=a --requestheader-client-ca-file=/x \
        --requestheader-extra-headers-prefix=a --requestheader-group-headers=a \
        --requestheader-uid-headers=a --requestheader-username-headers=a --resource-quota-sync-period=5m0s \
        --root-ca-file=/x --route-reconciliation-period=10s --secondary-node-eviction-rate=0.01 \
        --secure-port=10257 --service-account-private-key-file=/x --service-cluster-ip-range=10.96.0.0/12 \
        --show-hidden-metrics-for-version=1.35 --terminated-pod-gc-threshold=12500 --tls-cert-file=/x \
        --tls-private-key-file=/x --tls-cipher-suites=TLS_AES_128_GCM_SHA256 --tls-curve-preferences=29 \
        --tls-min-version=VersionTLS12 --tls-sni-cert-key=/x,/y --unhealthy-zone-threshold=0.55 \
        --use-service-account-credentials -v=2 --vmodule=a=1";

    #[test]
    fn accepts_only_upstreams_flags() {
        let parse = |line: &str| {
            let line = line.split_whitespace();
            Flags::try_parse_from(std::iter::once("kube-controller-manager").chain(line))
        };
        parse(UPSTREAM).unwrap();
        // Each by itself, so that none hides behind another.
        for flag in UPSTREAM
            .split_whitespace()
            .filter(|flag| !flag.starts_with("--tls-"))
        {
            parse(flag).unwrap();
        }
        assert!(parse("--no-such-flag").is_err());
    }
}
