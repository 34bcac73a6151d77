#!/usr/bin/env bash
# Emulated machines of 512 MiB without swap, with the default add-ons. A one-node cluster runs 20 pods, and takes a backup
# and an upgrade, with no OOM kill or eviction. A worker of another cluster runs 20 pods too. Both print the fall in MemAvailable.
#   small-node.sh [BIN_DIR]      default target/release; the upgrade is to the same programs with a marker appended
# shellcheck disable=SC2016,SC2119
guest_memory_mib=512
. "$(dirname "$(realpath "$0")")/guest.sh"
poll=5 pods=20 settling_seconds=90

available_mib() { guest awk '/^MemAvailable/ { print int($2 / 1024) }' /proc/meminfo; }
copy_to_guest() { guest sh -c 'cat > "$0"' "$2" < "$1"; }

# new_guest N: boots a blank machine, notes its memory without containerd, and installs the package.
new_guest() {
    base=$(guest_layers) machine_create "$guest_name" "$1"
    # Test machines have no thresholds for eviction.
    guest_make_disk "rm /etc/default/kubelet"
    guest_boot
    equals cgroup2fs guest stat -fc %T /sys/fs/cgroup
    equals "" guest swapon --show
    guest systemctl stop containerd
    sleep 20
    available_mib > "$work/blank"
    say "the blank machine has $(< "$work/blank") MiB available, of $(guest awk '/^MemTotal/ { print int($2 / 1024) }' /proc/meminfo)"
    guest systemctl start containerd
    copy_to_guest "$programs"/packages/*.deb keelson.deb
    quietly guest dpkg -i keelson.deb
    quietly guest ctr -n k8s.io images import - < "$work/images/web.tar"
}

# measure WHAT
measure() {
    local available
    sleep $settling_seconds
    available=$(available_mib)
    say "$1: MemAvailable has fallen by $(($(< "$work/blank") - available)) MiB, to $available"
    guest sh -s < "$here/memory.sh"
}

pod_states() { k get pods -o jsonpath='{range .items[*]}{.metadata.uid} {.status.phase} {.status.containerStatuses[*].containerID}{"\n"}{end}'; }

run_pods() {
    until_true 300 "a Deployment is created" k create deployment web --image keelson.local/web:1 --replicas $pods
    quietly k expose deployment web --port 80
    quietly k rollout status deployment/web --timeout=900s
    until_true 180 "a pod reaches the Service by name" shows 'Hello from web' k exec deployment/web -- fetch web
    pod_states > "$work/pods"
    equals $pods grep -c '' "$work/pods"
}

memory_has_sufficed() {
    equals 'oom_kill 0' guest grep oom_kill /proc/vmstat
    omits 'Evict|InsufficientMemory|SystemOOM' k get events -A -o jsonpath='{.items[*].reason}'
    same "no pod was replaced or restarted" "$work/pods" <(pod_states)
    no_guest_unit_crashed
}

create_cluster() {
    prepare deb
    new_guest 2
    quietly guest kubeadm init --config /dev/stdin < "$vm/init.yaml"
    guest cat /etc/kubernetes/admin.conf > "$work/admin.conf"
    until_true 480 "the cluster is healthy" guest kubeadm status
    measure "an idle one-node cluster"
    run_pods
    measure "a one-node cluster with $pods pods"
}

back_up_and_upgrade() {
    quietly guest kubeadm backup
    repack next.deb 'for file in *; do printf newer >> $file; done'
    copy_to_guest "$programs/next.deb" next.deb
    quietly guest kubeadm upgrade cluster next.deb --yes --health-timeout 10m
    equals newer guest sh -c 'tail -c 5 /proc/$(systemctl show -P MainPID kube-apiserver)/exe'
    until_true 480 "the upgraded cluster is healthy" guest kubeadm status
    memory_has_sufficed
    guest_off
}

join_worker() {
    guest_name=worker guest_address=10.98.7.3
    new_machine_with_package c1 1
    form_cluster c1 --token $token
    new_guest 3
    quietly guest sh -c "$(machine c1 kubeadm token create --print-join-command)"
    quietly k wait --for=condition=Ready node/worker --timeout=600s
    quietly k cordon c1
    measure "an idle worker"
    run_pods
    measure "a worker with $pods pods"
    memory_has_sufficed
}

run_steps create_cluster back_up_and_upgrade join_worker
