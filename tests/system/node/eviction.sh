# shellcheck shell=bash disable=SC2154,SC2016
# The eviction steps of faults.sh. Pressure is put only on its small file system and on its own kubepods cgroup.

available_mib() { df --output=avail -m "$disk" | tail -n 1 | tr -d ' '; }

# leave_available MIB: fills the small file system with a file that belongs to no pod.
leave_available() {
    rm -f "$disk/foreign"
    fallocate -l "$(($(available_mib) - $1))M" "$disk/foreign"
}

has_available() { [ "$(available_mib)" -ge "$1" ]; }

# evict_with YAML: restarts the kubelet with these settings added, after removing what the previous step left.
evict_with() {
    local before
    signal CONT supervisor
    rm -f "$disk/foreign"
    until_true "$limit" "the API server answers" kubectl get serviceaccount default
    delete pod --field-selector metadata.name!=steady --grace-period 1
    until_true "$limit" "the earlier pods' space is free" has_available 70
    until_true "$limit" "the supervisor has started the kubelet" signal 0 kubelet
    before=$(cat "$dir/run/kubelet.pid")
    { cat "$out/config.yaml"; echo "${1:-}"; } > "$dir/kubelet/config.yaml"
    signal KILL kubelet
    until_true "$limit" "the kubelet has stopped" test ! -e "/proc/$before"
    until_true "$limit" "the kubelet has its pods" curl -sf --noproxy '*' http://127.0.0.1:10248/readyz
    node_condition DiskPressure False
    node_condition MemoryPressure False
    kubectl create priorityclass important --value 1000000 --dry-run=client -o yaml | kubectl apply -f - > /dev/null
}

# run_pod NAME SCRIPT [SPEC_FIELDS]
run_pod() {
    pod "$1" "$2" "nodeName: node1${3:+, $3}" | create
    reports "$1"
}

# write_mib MIB [FILE]: prints a command that writes to the container's writable layer.
write_mib() { echo "dd if=/dev/zero of=${2:-/scratch} bs=1M count=$1"; }

# are_spared POD...: after two more rounds of eviction, the pods still run and have never restarted.
are_spared() {
    local name
    sleep 25
    for name in steady "$@"; do
        equals 'Running 0' field "pod/$name" "{.status.phase} $restarts{.status.conditions[?(@.type==\"DisruptionTarget\")].reason}"
    done
}

was_evicted() { becomes "pod/$1" '{.status.phase} {.status.reason}' 'Failed Evicted'; }

final_status() { kubectl get pod "$1" -o json | jq -c '.status | del(.conditions)'; }

finished_pods_are_removed_first() {
    local status
    evict_with 'evictionHard: {imagefs.available: 40Mi}'
    run_pod idle "$(write_mib 5)" 'priorityClassName: important'
    run_pod job "$(write_mib 25); exec echo done" \
        'restartPolicy: Never, initContainers: [{name: i, image: "keelson.local/web:1", command: ["true"]}]'
    becomes pod/job '{.status.phase}' Succeeded
    status=$(final_status job)
    leave_available 30
    until_true "$limit" "the finished pod's space is free" has_available 50
    are_spared idle
    signal KILL kubelet
    are_spared idle
    equals "$status" final_status job
    equals 1 grep -c "done" "$out/job"
}

# The pod finishes and loses its container during an outage, and the kubelet restarts before it can report that.
final_status_survives_an_outage() {
    evict_with 'evictionHard: {imagefs.available: 40Mi}'
    run_pod unreported "$(write_mib 25)" 'restartPolicy: OnFailure'
    becomes pod/unreported '{.status.phase}' Running
    signal STOP supervisor
    signal KILL kube-apiserver
    end_container unreported
    leave_available 30
    until_true "$limit" "the finished pod's space is free" has_available 50
    signal KILL kubelet
    signal CONT supervisor
    becomes pod/unreported "{.status.phase} {..terminated.exitCode} $restarts" 'Succeeded 0 0'
    equals 1 grep -c "done" "$out/unreported"
    are_spared
}

# Only the pod that holds a deleted file open can free anything.
useless_evictions_are_skipped() {
    evict_with 'evictionHard: {imagefs.available: 40Mi}'
    run_pod idle true
    run_pod holder "$(write_mib 12); exec 3< /scratch; rm /scratch" 'priorityClassName: important'
    leave_available 10
    node_condition DiskPressure True
    was_evicted holder
    are_spared idle
    has_available 20
}

reserved_memory_is_enforced() {
    local reserved_kib
    reserved_kib=$(awk '/^MemTotal/ { print $2 - 700 * 1024 }' /proc/meminfo)
    evict_with "evictionHard: {memory.available: 250Mi}
systemReserved: {memory: ${reserved_kib}Ki}"
    # dd keeps its buffer while it waits to write to the pipe.
    run_pod holder '(dd if=/dev/zero bs=250M count=1 | sleep 9999 &)' 'priorityClassName: important'
    run_pod growing '(for i in $(seq 30); do (dd if=/dev/zero bs=20M count=1 | sleep 9999 &); sleep 3; done &)'
    was_evicted growing
    shows 'low on resource: memory. Threshold quantity: 250Mi' field pod/growing '{.status.message}'
    has_event node1 NodeHasInsufficientMemory
    are_spared holder
}

terminating_pod_is_evicted() {
    evict_with 'evictionHard: {imagefs.available: 40Mi}'
    run_pod idle "$(write_mib 5)"
    run_pod dumping "trap '$(write_mib 30); sleep 9999' TERM" 'terminationGracePeriodSeconds: 600'
    leave_available 55
    delete pod dumping
    until_true "$limit" "the deleted pod's space is free" has_available 50
    are_spared idle
}

soft_eviction_waits_for_its_victim() {
    evict_with 'evictionHard: {imagefs.available: 20Mi}
evictionSoft: {imagefs.available: 40Mi}
evictionSoftGracePeriod: {imagefs.available: 1s}
evictionMaxPodGracePeriod: 600'
    run_pod next "$(write_mib 5)"
    run_pod slow "$(write_mib 30); trap '' TERM" 'terminationGracePeriodSeconds: 600'
    leave_available 30
    has_event slow Evicted
    sleep 60
    are_spared next
    equals Running field pod/slow '{.status.phase}'
    fallocate -l 15M "$disk/more"
    was_evicted slow
    are_spared next
    rm "$disk/more"
}

# The init container leaves 30 MiB in a volume, and 10 MiB in its own layer. Only the volume counts once it has exited.
init_container_raises_the_storage_limit() {
    local init="name: i, image: 'keelson.local/web:1', volumeMounts: [{name: data, mountPath: /data}]"
    evict_with
    init+=", resources: {limits: {ephemeral-storage: 35Mi}}, command: [sh, -c, '$(write_mib 30 /data/file); $(write_mib 10)']"
    pod model true "nodeName: node1, initContainers: [{$init}]" 'resources: {limits: {ephemeral-storage: 10Mi}}' \
        '{name: data, mountPath: /data}' '{name: data, emptyDir: {}}' | create
    reports model
    sleep 60
    are_spared model
    kubectl exec model -- sh -c "$(write_mib 10 /data/more)" 2> /dev/null
    was_evicted model
    shows 'exceeds the total limit of containers 35Mi' field pod/model '{.status.message}'
    evict_with
}
