#!/usr/bin/env bash
# Times pod starts under upstream's six components and then under ours, on containerd with runc and the bridge plugin.
# Each side also times the runtime alone.
#   tests/bench/pod-start.sh [REPLICAS [ROUNDS]]      default 1,30 and 3; the programs come from KEELSON_BIN (default target/release)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
if [ "${1:-}" != --inside ]; then
    export KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$here/../../target}/release}
    "$here/../cluster.sh" --upstream etcd,kube-apiserver,kube-controller-manager,kube-scheduler,kubelet,kube-proxy \
        "$0" --inside "$KEELSON_BIN/bench" upstream "$@"
    exec "$here/../cluster.sh" "$0" --inside "$KEELSON_BIN/bench" ours "$@"
fi
echo "== $3"
"$2" chain --service --runtime-alone --replicas "${4:-1,30}" --rounds "${5:-3}" --run-dir "${KEELSON_DIR:?}/run"
