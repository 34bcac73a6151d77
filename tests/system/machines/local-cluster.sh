#!/usr/bin/env bash
# deploy/up.sh on a machine with systemd: the cluster and its worker come back by themselves after a reboot.
#   local-cluster.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
cluster=/var/lib/keelson/local unit=/etc/systemd/system/keelson-local.service checkout='/root/100% keelson'

local_kubectl() { machine host kubectl --kubeconfig $cluster/admin.conf "$@"; }
pod_answers() { shows 'Hello from web' local_kubectl exec web -- fetch localhost; }

start_cluster() {
    local root=$work/host
    prepare_machines
    KEELSON_BIN=$bin "$repo/tests/harness/reference/mix.sh" "$programs"
    cp "$(command -v kubectl)" "$programs/"
    # The machine has no compiler, so it gets the images ready-made.
    ln -s /bin/false "$programs/gcc"
    machine_create host 1
    mkdir -p "$root$checkout" "$root${cluster%/*}" "$root$unit.d"
    cp -r "$repo/deploy" "$root$checkout/"
    # In these machines, containerd's unit makes the cgroups writable.
    printf '[Unit]\nAfter=containerd.service\n' > "$root$unit.d/test.conf"
    # containerd cannot keep its overlays on this machine's own.
    mkdir "$work/host.files/containerd/local"
    cp -r "$work/images" "$work/host.files/containerd/local/"
    ln -s /var/lib/containerd/local "$root$cluster"
    machine_boot host
    until_true 60 "the machine has a default route" shows default machine host ip route
    machine host "$checkout/deploy/up.sh" --nodes 2 --addons none --no-sample
    until_true 60 "a pod is created" local_kubectl run web --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "worker-1"}}'
    until_true 300 "it runs on the worker" pod_answers
}

cluster_returns_after_a_reboot() {
    machine_power_cycle host
    until_true 600 "the unit has started the cluster" machine host systemctl is-active keelson-local
    until_true 300 "the pod runs again" pod_answers
    quietly machine host kubeadm status --wait 3m
}

down_removes_the_unit() {
    machine host "$checkout/deploy/down.sh"
    machine host test ! -e $unit
    fails_with '' machine host pgrep -f 'kubelet|keelson-supervisor'
}

run_steps start_cluster cluster_returns_after_a_reboot down_removes_the_unit
