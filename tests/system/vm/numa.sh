#!/usr/bin/env bash
# On an emulated machine with two NUMA nodes, upstream's kubelet and Keelson's get the same generated pods and deletions
# under each topology policy. Their CPUs, memory nodes and refusals must be equal.
#   numa.sh [BIN_DIR]      default target/release
# KEELSON_SEED chooses the pods, and KEELSON_PODS their number for each policy. Needs what guest.sh needs.
# Containers are slow to emulate, so only each policy's first pod runs, and reports what the kernel allows it. The others
# wait for a volume; their assignments are read from the kubelet's state files.
qemu_options=(-smp '12,sockets=2,cores=3,threads=2')
for node in 0 1; do
    qemu_options+=(-object "memory-backend-ram,id=m$node,size=1280M" -numa "node,memdev=m$node,cpus=$((node * 6))-$((node * 6 + 5))")
done
. "$(dirname "$(realpath "$0")")/kubelets.sh"
seed=${KEELSON_SEED:-1} pods=${KEELSON_PODS:-15}
policies=(none/container {best-effort,restricted,single-numa-node}/{container,pod})

# settings POLICY/SCOPE
settings() {
    cat << END
cpuManagerPolicy: static
reservedSystemCPUs: "0"
memoryManagerPolicy: Static
reservedMemory: [{numaNode: 0, limits: {memory: 100Mi}}]
evictionHard: {memory.available: 100Mi}
topologyManagerPolicy: ${1%/*}
topologyManagerScope: ${1#*/}
END
}

# container NAME: sets REPLY. A subshell would lose the state of RANDOM.
container() {
    local cpus=(500m 1 1 2 2 3 4 7) memory=(64 64 128 128 256 400 700 1300)
    REPLY="{name: $1, image: 'keelson.local/web:1', volumeMounts: [{name: absent, mountPath: /absent}],
        resources: {limits: {cpu: ${cpus[RANDOM % 8]}, memory: ${memory[RANDOM % 8]}Mi}}}"
}

run_first_pod() {
    create first "containers: [{name: main, image: 'keelson.local/web:1', resources: {limits: {cpu: 6, memory: 64Mi}},
        command: [sh, -c, 'grep allowed_list /proc/self/status > /dev/termination-log']}]" > /dev/null
    until_true 300 "the first pod has ended" has_status first '.status.phase == "Succeeded"' > /dev/null
    jq -e '.status.containerStatuses[0].state.terminated.message' "$work/pod"
    quietly k delete pod first
}

# Prints a new pod's requests, and its refusal or its assignments.
admit() {
    local main init='' uid
    container a && main=$REPLY
    if ((RANDOM % 3 == 0)); then container b && main+=,$REPLY; fi
    if ((RANDOM % 4 == 0)); then container init && init=$REPLY; fi
    uid=$(create "$1" "containers: [$main], initContainers: [$init], volumes: [{name: absent, hostPath: {path: /absent, type: File}}]")
    until_true 120 "$1 is admitted or refused" has_status "$1" '.status | .reason or .containerStatuses' > /dev/null
    guest cat /var/lib/kubelet/{cpu,memory}_manager_state | jq -cSs --arg uid "$uid" '.[0] as $pod | [$pod.metadata.name,
        [$pod.spec | .initContainers[]?, .containers[] | "\(.name) \(.resources.limits | .cpu + " " + .memory)"],
        $pod.status.reason // {cpus: .[1].entries[$uid], memory: (.[2].entries[$uid] | map_values(.[0].numaAffinity))}]' "$work/pod" -
}

# record SIDE POLICY_INDEX
record() {
    local number index admitted=()
    RANDOM=$((seed * 100 + $2))
    start_kubelet "$1" "$(settings "${policies[$2]}")" >&2
    run_first_pod
    for ((number = 1; number <= pods; number++)); do
        admit "pod-$number"
        grep -q '"phase": "Failed"' "$work/pod" || admitted+=("pod-$number")
        index=$((RANDOM % 5))
        [ -n "${admitted[index]:-}" ] || continue
        k delete pod "${admitted[index]}" --timeout=120s
        admitted=("${admitted[@]:0:index}" "${admitted[@]:index+1}")
    done
    quietly k delete pods --all --timeout=120s
    stop_kubelet
}

compare() {
    local index side status=0
    equals 0-1 guest cat /sys/devices/system/node/online
    for index in "${!policies[@]}"; do
        for side in upstream keelson; do record $side "$index" > "$work/$side-$index"; done
        diff -U 100 "$work"/{upstream,keelson}-"$index" || status=1
        say "seed $seed, ${policies[index]}: upstream admitted $(grep -c cpus "$work/upstream-$index") of $pods pods"
    done
    return $status
}

run_steps make_machines guest_make_disk guest_boot start_api compare
