#!/usr/bin/env bash
# Disturbs the runtime, the API server, the disk and the pod range of an isolated one-node cluster: pods and status catch up.
# The steps in eviction.sh check which pods a shortage of disk or memory removes, and those in local.sh the work without the API.
#   tests/system/node/faults.sh [STEP...]      the programs come from KEELSON_BIN (default target/debug)
set -uo pipefail
here=$(dirname "$(realpath "$0")")
[ "${1:-}" = --inside ] || exec "$here/../../harness/isolated.sh" "$0" --inside "$@"
shift
. "$here/../machines/assert.sh"
. "$here/steps.sh"
. "$here/eviction.sh"
export KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$here/../../../target}/debug}
dir=/run/cluster out=/run/out disk=/run/disk limit=${LIMIT_S:-180} poll=2
export KUBECONFIG=$dir/admin.conf
. "$here/local.sh"
restarts='{.status.containerStatuses[0].restartCount}'

create() { kubectl create --validate=false -f - > /dev/null; }

delete() { kubectl delete --timeout="${limit}s" "$@" > /dev/null; }

node_condition() { becomes node/node1 "{.status.conditions[?(@.type==\"$1\")].status}" "$2"; }

diagnose() { tail -n 25 "$dir/log/kubelet.log"; kubectl --kubeconfig "$KUBECONFIG" get pods,events; }

# The kubelet and the runtime share a small file system; the store is on another.
start_cluster() {
    local name
    mkdir "$out" "$disk"
    mount -t tmpfs -o size=128m disk "$disk"
    for name in kubelet containerd/root; do
        mkdir -p "$disk/$name" "$dir/$name"
        mount --bind "$disk/$name" "$dir/$name"
    done
    "$here/../../../deploy/up.sh" --dir "$dir" --node-name node1 --no-build --no-sample > /dev/null
    # A local cluster has no disk thresholds; use the defaults.
    sed -i '/^eviction/d; /^  .*fs\./d; /^  memory\./d' "$dir/kubelet/config.yaml"
    echo 'evictionPressureTransitionPeriod: 20s' >> "$dir/kubelet/config.yaml"
    cp "$dir/kubelet/config.yaml" "$out/config.yaml"
    signal TERM kubelet
    until_true "$limit" "the service account exists" kubectl get serviceaccount default
    pod steady 'echo alive > /www/index.html; httpd -h /www' | create
    becomes pod/steady '{.status.phase}' Running
    field pod/steady '{.status.podIP}' > "$out/address"
}

steady_answers() { equals alive curl -s --noproxy '*' --max-time 30 "http://$(cat "$out/address")"; }

start_pod() {
    pod "$1" true | create
    reports "$1"
    becomes "pod/$1" '{.status.phase}' Running
}

end_container() { echo > "$out/$1.exit"; }

# caught_up POD: its one restart is reported, the other pod never restarted, and pods can be deleted and created.
caught_up() {
    node_condition Ready True
    becomes "pod/$1" "$restarts" 1
    becomes pod/steady "$restarts {.status.conditions[?(@.type==\"Ready\")].status}" '0 True'
    steady_answers
    start_pod "after-$1"
    delete pod "$1" "after-$1"
}

runtime_restarts() {
    start_pod restarted
    signal STOP supervisor
    signal KILL containerd
    end_container restarted
    node_condition Ready False
    steady_answers
    signal CONT supervisor
    caught_up restarted
}

runtime_hangs() {
    start_pod hung
    start_pod leaving
    signal STOP containerd
    end_container hung
    pod arriving true 'nodeName: node1' | create
    delete pod leaving --wait=false
    node_condition Ready False
    # Until calls have exceeded runtimeRequestTimeout.
    sleep 100
    steady_answers
    signal CONT containerd
    reports arriving
    delete pod arriving leaving --ignore-not-found
    caught_up hung
}

# cut_exec WEBSOCKETS PROGRAM: kills the program during an exec, which must then fail.
cut_exec() {
    local pid
    until_true "$limit" "an exec works" kubectl exec steady -- true
    rm -f "$out/exec"
    KUBECTL_REMOTE_COMMAND_WEBSOCKETS=$1 kubectl exec steady -- sh -c 'echo started; sleep 60' &> "$out/exec" &
    pid=$!
    until_true "$limit" "the command runs" grep started "$out/exec"
    signal KILL "$2"
    ! wait $pid || { report_failure "the exec succeeded: $(< "$out/exec")"; return 1; }
    shows "before the command's result arrived" cat "$out/exec"
}

cut_exec_fails() {
    cut_exec false kubelet
    cut_exec false containerd
    cut_exec true kubelet
    KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false until_true "$limit" "a whole exec in SPDY has its exit code" \
        fails_with 'exit code 3' kubectl exec steady -- sh -c 'exit 3'
}

api_server_is_away() {
    start_pod offline
    signal STOP supervisor
    signal KILL kube-apiserver
    end_container offline
    until_true "$limit" "the container restarts without the API server" equals 2 grep -c "done" "$out/offline"
    sleep 180
    steady_answers
    signal CONT supervisor
    caught_up offline
}

disk_is_full() {
    start_pod bystander
    data_pod filler 'cat /dev/zero > /data/file' 'emptyDir: {}' | create
    reports filler 'No space left'
    end_container bystander
    becomes pod/filler '{.status.phase} {.status.reason}' 'Failed Evicted'
    has_event node1 NodeHasDiskPressure
    node_condition DiskPressure False
    caught_up bystander
}

was_attempted() { kubectl get events --field-selector "involvedObject.name=$1" | grep -qE 'Started|NetworkNotReady'; }

# The pod network is late, as when its certificate has expired while the machine was off.
node_returns_with_another_range() {
    local range name
    range=$(field node/node1 '{.spec.podCIDR}')
    signal STOP keelson-network
    delete node node1
    create <<< "{apiVersion: v1, kind: Node, metadata: {name: other}, spec: {podCIDR: $range}}"
    signal TERM kubelet
    until_true "$limit" "the Node is back with a range" shows / field node/node1 '{.spec.podCIDR}'
    range=$(field node/node1 '{.spec.podCIDR}')
    pod early true 'nodeName: node1' | create
    until_true "$limit" "the kubelet has tried to start the pod" was_attempted early
    signal CONT keelson-network
    for name in early steady; do
        until_true "$limit" "$name has an address in $range" shows "${range%.*}." field "pod/$name" '{.status.podIP}'
    done
}

[ $# -gt 0 ] || set -- runtime_restarts runtime_hangs cut_exec_fails api_server_is_away disk_is_full finished_pods_are_removed_first \
    final_status_survives_an_outage useless_evictions_are_skipped reserved_memory_is_enforced \
    terminating_pod_is_evicted soft_eviction_waits_for_its_victim init_container_raises_the_storage_limit \
    manifests_are_read_without_events backup_of_a_manifest_is_ignored deleted_log_is_reopened summary_has_available_memory \
    kubelet_starts_without_the_api_server standalone_kubelet_runs_static_pods \
    static_pods_start_before_the_certificate_is_signed node_returns_with_another_range
run_steps start_cluster "$@"
