#!/usr/bin/env bash
# Measures our kube-proxy, then upstream's in nftables mode, on Services with ten endpoints on other nodes each:
# the time from process start to the first complete sync, and the mean sync time for one changed endpoint.
#   tests/bench/proxy.sh [SERVICES [TIMEOUT_SECONDS]]      the programs come from KEELSON_BIN (default target/release)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$here/../../target}/release}
[ "${1:-}" = --inside ] || exec "$here/../cluster.sh" "$0" --inside "$@"
services=${2:-5000} timeout=${3:-600} changes=10
node=$(kubectl get nodes -o 'jsonpath={.items[0].metadata.name}')
metric=kubeproxy_sync_proxy_rules_duration_seconds

fill() {
    jq -nc --argjson count "$services" 'range($count) as $i | "s\($i)" as $name |
        {apiVersion: "v1", kind: "Service", metadata: {$name}, spec: {ports: [{name: "http", port: 80}]}},
        {apiVersion: "discovery.k8s.io/v1", kind: "EndpointSlice", addressType: "IPv4", ports: [{name: "http", port: 80}],
         metadata: {$name, labels: {"kubernetes.io/service-name": $name}},
         endpoints: [range(10) | {addresses: ["10.\(200 + .).\($i / 250 | floor).\($i % 250 + 1)"], nodeName: "other"}]}' |
        split -n r/4 --filter='kubectl create --validate=false -f - > /dev/null'
}

# total PATTERN: the sum of the matching IPv4 series.
total() { { curl -s http://127.0.0.1:10249/metrics || true; } | awk "/^$1/ && !/IPv6/ { sum += \$2 } END { print sum + 0 }"; }

# synced_after COUNT: waits for a later sync.
synced_after() {
    local deadline=$((SECONDS + timeout))
    until [ "$(total ${metric}_count)" -gt "$1" ]; do
        [ $SECONDS -lt $deadline ] || { echo "no sync within $timeout s" >&2; return 1; }
        sleep 0.1
    done
}

# measure SIDE PROGRAM
measure() {
    local start pid change count before
    nft flush ruleset
    echo "$1: starting"
    start=$(date +%s%3N)
    "$2" --kubeconfig "$KUBECONFIG" --hostname-override "$node" --cluster-cidr 10.192.0.0/10 --proxy-mode nftables \
        --conntrack-max-per-core 0 2> "${KEELSON_DIR:?}/log/proxy-$1.log" &
    pid=$!
    synced_after 0
    echo "$1: $services Services synced $(($(date +%s%3N) - start)) ms after the start"
    sleep 2
    before=$(total ${metric}_sum)
    for change in $(seq $changes); do
        count=$(total ${metric}_count)
        kubectl patch endpointslice s0 --type json \
            -p '[{"op": "replace", "path": "/endpoints/0/addresses/0", "value": "10.199.0.'"$change"'"}]' > /dev/null
        sleep 1
        synced_after "$count"
    done
    [ "$(total kubeproxy_sync_proxy_rules_nftables_sync_failures)" = 0 ] || { echo "$1: syncs failed" >&2; return 1; }
    awk "/VmRSS/ { printf \"$1: one change in %.0f ms, %.0f MiB resident\n\", ($(total ${metric}_sum) - $before) * 1000 / $changes, \$2 / 1024 }" \
        "/proc/$pid/status"
    kill $pid
    wait $pid || true
}

# Only the store and the API server keep running.
kill -STOP "$(cat "${KEELSON_DIR:?}/run/supervisor.pid")"
for name in kube-proxy keelson-network cluster-dns kubelet kube-scheduler kube-controller-manager; do
    kill "$(cat "${KEELSON_DIR:?}/run/$name.pid")"
done
fill
measure ours "$KEELSON_BIN/kube-proxy"
measure upstream "$("$here/../harness/reference/fetch.sh" kubernetes)/kube-proxy"
