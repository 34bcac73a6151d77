#!/usr/bin/env bash
# The only control node returns to a snapshot of its disk. The worker must follow it, also if the store has passed the
# worker's revision before they meet again.
#   snapshot.sh [BIN_DIR]      default target/release
# shellcheck disable=SC2317
set -euo pipefail
here=$(dirname "$(realpath "$0")")
suite=snapshot bin=${1:-${CARGO_TARGET_DIR:-$here/../../../target}/release}
# shellcheck source=tests/system/machines/cluster.sh
. "$here/cluster.sh"

install_cluster() {
    machines_with_package c1 w1
    form_cluster 'c1 w1' --token $token
    healthy c1
}

run_on_worker() { quietly k run "$1" --image keelson.local/web:1 --port 80 --expose --overrides '{"spec": {"nodeName": "w1"}}'; }

write_config_maps() {
    jq -n --argjson count "$1" 'range($count) | {apiVersion: "v1", kind: "ConfigMap", metadata: {generateName: "filler-"}}' |
        quietly k create --validate=false -f -
}

worker_has_only() {
    k exec "$1" -- fetch "$1" &&
        equals "" machine w1 ctr -n k8s.io containers list -q 'labels."io.kubernetes.pod.name"==ghost' &&
        fails_with 'cannot resolve ghost' k exec "$1" -- fetch ghost
}

# return_to_snapshot POD LOST_WRITES LATER_WRITES
return_to_snapshot() {
    machine_freeze c1
    cp -a "$work/c1/var/lib/etcd" "$work/snapshot"
    machine_thaw c1
    write_config_maps "$2"
    run_on_worker ghost
    until_true 120 "ghost answers" k exec ghost -- fetch ghost
    machine_off c1
    machine_freeze w1
    rm -r "$work/c1/var/lib/etcd"
    mv "$work/snapshot" "$work/c1/var/lib/etcd"
    machine_boot c1
    until_true 120 "the API is back" k get --raw /readyz
    run_on_worker "$1"
    write_config_maps "$3"
    machine_thaw w1
    until_true 60 "the worker serves $1 and has removed ghost" worker_has_only "$1"
}

store_is_behind_the_worker() { return_to_snapshot behind 300 1; }
store_has_passed_the_worker() { return_to_snapshot passed 50 300; }

run_steps install_cluster store_is_behind_the_worker store_has_passed_the_worker
