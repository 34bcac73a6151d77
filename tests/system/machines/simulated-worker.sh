#!/usr/bin/env bash
# The benchmarks' simulated worker joins a cluster beside a real one, and each gets a pod. Both must then have the same
# connections and watches, and make the same requests while idle.
#   simulated-worker.sh [BIN_DIR]      default target/release; it must have bench
. "$(dirname "$(realpath "$0")")/cluster.sh"
# The simulated worker connects from the machines' bridge.
real=10.98.7.2 simulated=10.98.7.254
# Longer than the slowest period, that of a kubelet's status.
idle_seconds=330

install_cluster() {
    machines_with_package c1 w1
    mkdir -p "$work/c1/etc/kubernetes"
    echo '{"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}' \
        > "$work/c1/etc/kubernetes/audit-policy.yaml"
    cp "$here/simulated-worker.yaml" "$work/c1/root/cluster.yaml"
    form_cluster 'c1 w1' --config /root/cluster.yaml
    healthy c1
}

# It runs while the file `load` exists, which the end of the suite removes.
simulate() {
    nsenter --net="/run/netns/$machines_netns" "$bin/bench" scale worker --control-node c1 \
        --kubeconfig "$work/c1/etc/kubernetes/admin.conf" > "$work/simulation" &
    while [ -e "$work/load" ]; do sleep 1; done
    kill $!
}

start_workers() {
    local node
    touch "$work/load"
    simulate &
    until_true 60 "the simulated worker is complete" shows 'all watches are open' cat "$work/simulation"
    for node in w1 node-0; do
        quietly k run $node --image keelson.local/web:1 --overrides "{\"spec\": {\"nodeName\": \"$node\"}}"
    done
    quietly k wait --for=condition=Ready pod/w1 pod/node-0 --timeout=120s
    # The connections of the join time out, and the real agent's report settles.
    sleep 100
}

sockets() { machine c1 ss --no-header --tcp --info --numeric --oneline state established sport = :6443 dst "$1"; }
connections() { sockets "$1" | wc -l; }
bytes_sent() { sockets "$1" | grep -o 'bytes_sent:[0-9]*' | awk -F: '{ sum += $2 } END { print sum }'; }

compare_workers() {
    local since real_bytes simulated_bytes
    since=$(date -u +%FT%T) real_bytes=$(bytes_sent $real) simulated_bytes=$(bytes_sent $simulated)
    sleep $idle_seconds
    real_bytes=$(($(bytes_sent $real) - real_bytes)) simulated_bytes=$(($(bytes_sent $simulated) - simulated_bytes))
    say "the real worker received $real_bytes bytes, and the simulated one $simulated_bytes"
    equals "" jq --raw-output --slurp --arg since "$since" --arg real $real --arg simulated $simulated \
        --from-file "$here/simulated-worker.jq" "$work/c1/var/log/kubernetes/audit/audit.log"
    equals "$(connections $real)" connections $simulated
    # The audit log has no headers, so only the bytes show whether both ask for the same formats.
    ((real_bytes < 2 * simulated_bytes && simulated_bytes < 2 * real_bytes))
}

run_steps install_cluster start_workers compare_workers
