#!/usr/bin/env bash
# Measures the memory and CPU time of our kubelet, then upstream's, with idle pods on the same runtime and control plane.
#   tests/bench/kubelet.sh [PODS [SECONDS]]      the programs come from KEELSON_BIN (default target/release)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
if [ "${1:-}" != --inside ]; then
    export KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$here/../../target}/release}
    "$here/../cluster.sh" "$0" --inside ours "$@"
    exec "$here/../cluster.sh" --upstream kubelet "$0" --inside upstream "$@"
fi
side=$2 pods=${3:-110} seconds=${4:-120}
proc() { echo "/proc/$(cat "${KEELSON_DIR:?}/run/$1.pid")"; }
cpu_ms() { awk -v hz="$(getconf CLK_TCK)" '{ print ($14 + $15 + $16 + $17) * 1000 / hz }' "$(proc "$1")/stat"; }

kubectl create deployment idle --image=keelson.local/pause:1 --replicas="$pods" > /dev/null
kubectl rollout status deployment/idle --timeout=900s > /dev/null
sleep 30
kubelet=$(cpu_ms kubelet) runtime=$(cpu_ms containerd)
sleep "$seconds"
echo "$side: $pods pods, $(awk '/VmRSS/ { printf "%.1f", $2 / 1024 }' "$(proc kubelet)/status") MiB resident;" \
    "CPU in $seconds s: kubelet $(($(cpu_ms kubelet) - kubelet)) ms, containerd $(($(cpu_ms containerd) - runtime)) ms"
