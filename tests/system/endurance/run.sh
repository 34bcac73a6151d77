#!/usr/bin/env bash
# Replays a month of a 20-node cluster, and fails if a quantity of sample.sh keeps growing in the last quarter.
#   tests/cluster.sh --addons all tests/system/endurance/run.sh BENCH [OPTION...]      see BENCH scale endurance --help
set -euo pipefail
here=$(dirname "$(realpath "$0")") bench=${1:?usage: run.sh BENCH [OPTION...]}
. "$here/../../harness/scrape.sh"
: "${KEELSON_DIR:?run this through tests/cluster.sh}"

# An hour passes in seconds, so what expires by the clock must do so sooner.
"$KEELSON_BIN/kubeadm" upgrade apply --yes --state-dir "$KEELSON_DIR" --config /dev/stdin > /dev/null << YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
apiServer:
  extraArgs: [{name: etcd-compaction-interval, value: 10s}, {name: event-ttl, value: 30s}]
YAML
prepare_scrapes
before=$(grep -H . "$KEELSON_DIR"/run/*.pid)
"$bench" scale endurance --sampler "$here/sample.sh" "${@:2}"
diff <(echo "$before") <(grep -H . "$KEELSON_DIR"/run/*.pid) || { echo "a program has restarted" >&2; exit 1; }
