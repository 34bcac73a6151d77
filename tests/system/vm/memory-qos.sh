#!/usr/bin/env bash
# Memory QoS on an emulated machine with cgroup v2. Upstream's kubelet, with its gate on, and Keelson's must give generated
# containers the same protection and threshold. The reference has no tiers, so those are checked on Keelson's alone.
#   memory-qos.sh [BIN_DIR]      default target/release
# KEELSON_SEED chooses the containers. Needs what guest.sh needs.
# shellcheck disable=SC2016
. "$(dirname "$(realpath "$0")")/kubelets.sh"
seed=${KEELSON_SEED:-1} mib=$((1 << 20))
common=$'cgroupDriver: systemd\nsystemReserved: {memory: 300Mi}'

use_systemd_driver() { configure_systemd_cgroups vm; }

# container NAME RESOURCES
container() { echo "{name: $1, image: 'keelson.local/web:1', command: [sleep, infinity], resources: $2}"; }

# run_pod NAME SPEC
run_pod() {
    create "$1" "terminationGracePeriodSeconds: 0, $2" > /dev/null
    until_true 300 "$1 runs" has_status "$1" '.status.phase == "Running"' > /dev/null
}

# values PATTERN: memory.min, memory.low and memory.high of the cgroup with such a name.
values() { guest sh -c 'cd "$(find /sys/fs/cgroup -type d -name "$1")" && echo $(cat memory.min memory.low memory.high)' sh "$1"; }
of_pod() { values "*pod$(k get pod "$1" -o jsonpath='{.metadata.uid}' | tr - '?')*"; }
of_container() { values "*$(k get pod "$1" -o jsonpath="{.status.containerStatuses[?(@.name=='$2')].containerID}" | cut -d/ -f3)*"; }

# record SIDE SETTINGS
record() {
    local request containers name
    RANDOM=$seed
    start_kubelet "$1" "$common"$'\n'"memoryThrottlingFactor: 0.$((RANDOM % 89 + 10))"$'\n'"$2" >&2
    request=$((RANDOM % 200 + 30))
    containers=$(container limited "{requests: {memory: ${request}M}, limits: {memory: $((request * 3))Mi}}"),
    containers+=$(container unlimited "{requests: {memory: $((request + 7))Mi}}"),
    containers+=$(container equal "{limits: {memory: ${request}Mi}}"),
    containers+=$(container unrequested "{requests: {memory: 0}, limits: {memory: ${request}M}}")
    run_pod generated "containers: [$containers]"
    for name in limited unlimited equal unrequested; do
        of_container generated $name | awk -v name=$name '{ print name, "protected", $1 + $2, "high", $3 }'
    done
    of_pod generated | awk '{ print "pod protected", $1 + $2, "high", $3 }'
    quietly k delete pod generated --timeout=120s
    stop_kubelet
}

same_as_upstream() {
    record upstream 'featureGates: {MemoryQoS: true}' > "$work/upstream"
    record keelson 'memoryReservationPolicy: TieredReservation' > "$work/keelson"
    diff -U 100 "$work"/{upstream,keelson}
    say "seed $seed: $(paste -sd, "$work/upstream")"
}

tiers() {
    start_kubelet keelson "$common"$'\nmemoryThrottlingFactor: 0.5\nmemoryReservationPolicy: TieredReservation'
    run_pod guaranteed "containers: [$(container main '{limits: {cpu: 500m, memory: 64Mi}}')]"
    run_pod burstable "containers: [$(container main '{requests: {memory: 32Mi}, limits: {memory: 96Mi}}')]"
    run_pod shared "containers: [$(container main '{}')], resources: {requests: {memory: 20Mi}, limits: {memory: 60Mi}}"
    # systemd resets the files of its units unless they are properties.
    guest systemctl daemon-reload
    equals "$((64 * mib)) 0 max" of_container guaranteed main
    equals "0 $((32 * mib)) $((64 * mib))" of_container burstable main
    equals "0 0 max" of_container shared main
    equals "0 $((20 * mib)) $((40 * mib))" of_pod shared
    until_true 60 "the burstable class covers its pods" equals "0 $((52 * mib)) max" values kubepods-burstable.slice
    equals "$((116 * mib)) $((52 * mib)) max" values kubepods.slice
}

resize() {
    quietly k patch pod burstable --subresource resize -p '{"spec": {"containers": [{"name": "main", "resources": {"requests": {"memory": "96Mi"}}}]}}'
    until_true 120 "the container is no longer throttled" equals "0 $((96 * mib)) max" of_container burstable main
    equals "0 $((96 * mib)) max" of_pod burstable
    until_true 60 "its class follows" equals "0 $((116 * mib)) max" values kubepods-burstable.slice
}

turn_off() {
    stop_kubelet
    start_kubelet keelson "$common"
    equals "0 0 max" values kubepods.slice
    equals "0 0 max" values kubepods-burstable.slice
    run_pod later "containers: [$(container main '{requests: {memory: 32Mi}, limits: {memory: 96Mi}}')]"
    equals "0 0 max" of_container later main
    equals "0 0 max" of_pod later
}

run_steps make_machines use_systemd_driver guest_make_disk guest_boot start_api same_as_upstream tiers resize turn_off
