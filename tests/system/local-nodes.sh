#!/usr/bin/env bash
# A local cluster with three nodes on an isolated test host: traffic and a policy between nodes, a worker's power cut,
# a reboot of the host, removing a worker, and that down.sh leaves nothing. Needs kubectl and KEELSON_BIN's programs.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
deploy=$here/../../deploy poll=1
. "$here/machines/assert.sh"

up() { "$deploy/up.sh" --dir "$dir" --no-build --no-sample "$@"; }
ready() { kubectl get nodes --no-headers | awk '$2 == "Ready"' | wc -l; }
fetch() { kubectl exec "$1" -- timeout 3 fetch "$2"; }

pods_reach_each_other() {
    until_true 180 "a pod reaches another worker's by name" shows 'Hello from worker-2' fetch worker-1 worker-2
    until_true 180 "a worker's pod reaches the control node's" shows 'Hello from host' fetch worker-2 host
}

before_reboot() {
    local node
    up --nodes 3 --node-name host --addons none
    equals 3 ready
    until_true 60 "pods can be created" kubectl get serviceaccount default
    for node in host worker-1 worker-2; do
        kubectl run $node --image keelson.local/web:1 --port 80 --expose --overrides "{\"spec\": {\"nodeName\": \"$node\"}}"
    done
    pods_reach_each_other
    kubectl create -f - <<< '{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "one"}, "spec":
        {"podSelector": {"matchLabels": {"run": "worker-2"}}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"run": "worker-1"}}}]}]}}'
    until_true 60 "a policy keeps the control node's pod out" fails_with '' fetch host worker-2
    pods_reach_each_other
    equals worker-1 "$deploy/node.sh" exec worker-1 hostname
    "$deploy/node.sh" stop worker-2
    shows 'worker-2 10.213.0.3 stopped' "$deploy/node.sh" list
    until_true 180 "a stopped worker is not ready" equals 2 ready
    fails_with 'Failed on worker-2: the node is down' "$dir/bin/kubeadm" image import --all-nodes "$dir/images/web.tar"
    "$deploy/node.sh" start worker-2
    pods_reach_each_other
}

after_reboot() {
    # Its first use mounts /run/netns for good.
    ip netns add first
    ip netns delete first
    "$here/../harness/inventory.sh" > "$dir.before"
    up
    pods_reach_each_other
    "$dir/bin/kubeadm" status --wait 3m > /dev/null
    up --nodes 2
    equals 2 ready
    "$deploy/down.sh" --dir "$dir"
    "$here/../harness/inventory.sh" | diff "$dir.before" -
    equals '' find /sys/fs/cgroup -name 'keelson-worker-*'
    say "down.sh has left nothing"
}

if [ $# = 2 ]; then
    dir=$2
    export KUBECONFIG=$dir/admin.conf
    trap '[ $? = 0 ] || tail -n 5 "$dir"/log/*.log "$dir"/nodes/*/log/*.log | cut -c 1-300' EXIT
    "$1"
    exit
fi
mkdir -p /var/lib/keelson
work=$(mktemp -d /var/lib/keelson/nodes.XXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
# Each test host ends like a machine that loses its power.
for step in before_reboot after_reboot; do "$here/../harness/isolated.sh" "$0" $step "$work/cluster"; done
say "local nodes: passed"
