#!/usr/bin/env bash
# Tests what the kubelet checks itself: pods that bypass the scheduler, forced deletions, drivers that fail or vanish,
# NUMA policies and pod certificates.
#   tests/cluster.sh [--upstream kubelet] tests/system/node/checks.sh [STEP...]
# DRIVERS names the directory of csi-driver and device-driver (default target/debug).
set -uo pipefail
here=$(dirname "$(realpath "$0")")
. "$here/../machines/assert.sh"
. "$here/steps.sh"
. "$here/certificates.sh"
drivers=${DRIVERS:-$here/../../../target/debug}
dir=$KEELSON_DIR out=$KEELSON_DIR/out limit=${LIMIT_S:-180} poll=2 host_network=true
node=$(kubectl get nodes -o 'jsonpath={.items[0].metadata.name}')
bound="nodeName: $node, automountServiceAccountToken: false"
in_use='volume uses the ReadWriteOncePod access mode and is already in use by another pod'

create() { { echo ---; cat; } | kubectl create --validate=false -f - > /dev/null; }
force_delete() { kubectl delete pod --force "$@" > /dev/null 2>&1; }
is_held_back() { has_event "$@" && [ ! -e "$out/$1" ]; }
diagnose() { tail -n 10 "$dir/log/kubelet.log"; kubectl get pods; }
stop_kubelet() { signal STOP supervisor; signal KILL kubelet; }
start_kubelet() { signal CONT supervisor; }

# volume NAME SOURCE [ACCESS_MODE [HOST]]: a bound claim and its PersistentVolume NAME-pv.
volume() {
    local modes="accessModes: [${3:-ReadWriteOnce}]"
    create << YAML
{apiVersion: v1, kind: PersistentVolume, metadata: {name: $1-pv}, spec: {$2, $modes, capacity: {storage: 1Gi},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [${4:-$node}]}]}]}}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1},
  spec: {$modes, storageClassName: "", volumeName: $1-pv, resources: {requests: {storage: 1Gi}}}}
YAML
    becomes "pvc/$1" '{.status.phase}' Bound
}

# use CLAIM POD [SCRIPT [SPEC_FIELDS]]
use() { data_pod "$2" "${3:-true}" "persistentVolumeClaim: {claimName: $1}" "$bound${4:+, $4}" | create; }

csi_driver() { echo "{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: $1}, spec: {$2}}" | create; }

start_csi() {
    "$drivers/csi-driver" --name "$1" --kubelet "$dir/kubelet" --data "$out/$1" > "$out/$1.log" 2>&1 &
    echo $! > "$out/$1.pid"
    until_true "$limit" "$1 is registered" shows "$1" kubectl get csinode -o yaml
}

start_dra() {
    # Upstream's kubelet keeps device plugins in /var/lib/kubelet whatever --root-dir is.
    [ -e "$dir/kubelet/device-plugins" ] || ln -s /var/lib/kubelet/device-plugins "$dir/kubelet/device-plugins"
    "$drivers/device-driver" --name "$1" --kubelet "$dir/kubelet" > "$out/$1.log" 2>&1 &
    echo $! > "$out/$1.pid"
    until_true "$limit" "$1 is registered" grep 'registered true' "$out/$1.log"
    create << YAML
{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: $1},
  spec: {driver: $1, nodeName: $node, pool: {name: pool, generation: 1, resourceSliceCount: 1}, devices: [{name: a}]}}
YAML
}

# Each pod reports whether another one still writes to the volume, and then writes until it is killed.
one_pod_at_a_time() {
    local type types=(local host csi)
    local writer="trap '' TERM; rm -f /data/f; sleep 3; [ -e /data/f ] || echo alone; (while sleep 1; do touch /data/f; done &)"
    mkdir -p "$out"/{local,host,once.test/volumes/csi-pv}
    start_csi once.test
    volume local "local: {path: $out/local}" ReadWriteOncePod
    volume host "hostPath: {path: $out/host}" ReadWriteOncePod
    volume csi 'csi: {driver: once.test, volumeHandle: once}' ReadWriteOncePod
    # Upstream's kubelet treats each pod's hostPath volume as a different one.
    [[ $KEELSON_UPSTREAM != *kubelet* ]] || types=(local csi)
    for type in "${types[@]}"; do use "$type" "$type-3" "$writer"; done
    for type in "${types[@]}"; do
        reports "$type-3" alone
        use "$type" "$type-2" "$writer"
        is_held_back "$type-2" "MountVolume.SetUp failed for volume \"$type-pv\" : $in_use"
    done
    kubectl delete pod --wait=false --grace-period=15 "${types[@]/%/-3}" > /dev/null
    force_delete "${types[@]/%/-3}"
    for type in "${types[@]}"; do reports "$type-2" alone; done
    stop_kubelet
    force_delete "${types[@]/%/-2}"
    for type in "${types[@]}"; do use "$type" "$type-1" "$writer"; done
    start_kubelet
    for type in "${types[@]}"; do reports "$type-1" alone; done
}

volume_of_another_node() {
    volume far "local: {path: $out}" ReadWriteOnce elsewhere
    use far far
    is_held_back far 'MountVolume.NodeAffinity check failed for volume "far-pv" : no matching NodeSelectorTerms'
}

local_paths() {
    mkdir "$out/real"
    ln -s real "$out/link"
    volume linked "local: {path: $out/link}"
    use linked linked 'stat -c group=%g /data' 'securityContext: {fsGroup: 1234}'
    reports linked group=1234
    volume missing 'local: {path: /missing}'
    use missing missing
    is_held_back missing 'MountVolume.NewMounter initialization failed for volume "missing-pv" : path "/missing" does not exist'
}

local_device() {
    local device
    truncate -s 16M "$out/disk"
    device=$(losetup --find --show "$out/disk")
    # While it is open, detaching only marks the device to go with its last user.
    exec 3< "$device"
    losetup --detach "$device"
    volume disk "local: {path: $device, fsType: ext4}"
    use disk formatter 'touch /data/file; stat -c group=%g /data' 'securityContext: {fsGroup: 1234}'
    reports formatter group=1234
    data_pod reader 'ls /data; touch /data/other' 'persistentVolumeClaim: {claimName: disk, readOnly: true}' "$bound" | create
    reports reader file 'Read-only file system'
    use disk second 'stat -c group=%g /data' 'securityContext: {fsGroup: 2222}'
    reports second group=1234
    has_event second AlreadyMountedVolume
    kubectl delete pod formatter reader second > /dev/null
    until_true "$limit" "the device is unmounted" absent findmnt -n --source "$device"
}

# enlarge NAME SIZE: does the resizer's part.
enlarge() {
    kubectl patch pv "$1-pv" --type merge -p "{\"spec\": {\"capacity\": {\"storage\": \"$2\"}}}" > /dev/null
    kubectl patch pvc "$1" --subresource status --type merge \
        -p '{"status": {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}}' > /dev/null
}

growing_directory() {
    mkdir "$out/larger.data"
    volume larger "local: {path: $out/larger.data}"
    use larger larger
    reports larger
    enlarge larger 2Gi
    becomes pvc/larger '{.status.capacity.storage}{.status.allocatedResourceStatuses.storage}' 2Gi
    kubectl delete pod larger > /dev/null
}

growing_device() {
    local device size='{.status.capacity.storage}{.status.allocatedResourceStatuses.storage}'
    truncate -s 16M "$out/growing.disk"
    device=$(losetup --find --show "$out/growing.disk")
    exec 3< "$device"
    losetup --detach "$device"
    volume growing "local: {path: $device, fsType: ext4}"
    use growing growing
    reports growing
    # The file system fills the device already, so this part needs no capability.
    enlarge growing 2Gi
    becomes pvc/growing "$size" 2Gi
    truncate -s 48M "$out/growing.disk"
    losetup --set-capacity "$device"
    enlarge growing 3Gi
    # A new pod grows it at once. The kernel demands CAP_SYS_RESOURCE for that.
    use growing grown
    reports grown
    if (($(awk '/^CapEff/ { print "0x" $2 }' /proc/self/status) >> 24 & 1)); then
        becomes pvc/growing "$size" 3Gi
        [ "$(findmnt -bnf -o SIZE --source "$device")" -gt $((32 << 20)) ]
    else
        has_event grown 'resize2fs failed'
        becomes pvc/growing "$size" 2GiNodeResizePending
    fi
    kubectl delete pod growing grown > /dev/null
}

# Each pod names the two claims in another order.
two_exclusive_claims() {
    local name
    for name in p q; do
        mkdir "$out/$name"
        volume "$name" "local: {path: $out/$name}" ReadWriteOncePod
    done
    for name in pq qp; do
        pod $name true "$bound" '' '{name: a, mountPath: /a}, {name: b, mountPath: /b}' \
            "{name: a, persistentVolumeClaim: {claimName: ${name:0:1}}}, {name: b, persistentVolumeClaim: {claimName: ${name:1}}}"
    done | create
    until_true "$limit" "one pod runs" grep -qs "done" "$out/pq" "$out/qp"
    [ -e "$out/pq" ] && name=pq || name=qp
    is_held_back "${name:1}${name:0:1}" "$in_use"
    kubectl delete pod $name > /dev/null
    reports "${name:1}${name:0:1}"
}

# The subPath contains one of the host's mounts, which outlives the pod.
mount_in_a_sub_path() {
    mkdir -p "$out/outer"
    mount -t tmpfs outer "$out/outer"
    mount --make-shared "$out/outer"
    mkdir -p "$out/outer/part/inner"
    mount -t tmpfs inner "$out/outer/part/inner"
    touch "$out/outer/part/inner/file"
    pod nested 'ls /data/inner' "$bound" '' '{name: data, mountPath: /data, subPath: part}' "{name: data, hostPath: {path: $out/outer}}" | create
    reports nested file
    kubectl delete pod nested > /dev/null
    equals file ls "$out/outer/part/inner"
    umount --recursive "$out/outer"
}

# A process of the host has the pod's mount open.
busy_mount() {
    local uid point
    mkdir "$out/busy.data"
    volume busy "local: {path: $out/busy.data}"
    use busy busy
    reports busy
    uid=$(kubectl get pod busy -o 'jsonpath={.metadata.uid}')
    point=$(findmnt -rn -o TARGET | grep -m 1 "/$uid/volumes/.*/busy-pv$")
    exec 3< "$point"
    kubectl delete pod busy --wait=false > /dev/null
    until_true "$limit" "the kubelet finds the mount busy" grep 'busy-pv.*a process still uses it' "$dir/log/kubelet.log"
    mountpoint -q "$point"
    exec 3<&-
    until_true "$limit" "the volume is unmounted" absent findmnt -n "$point"
}

mount_options() {
    mkdir "$out/options"
    volume noexec "local: {path: $out/options}, mountOptions: [noexec]"
    use noexec noexec 'grep /data /proc/mounts'
    reports noexec noexec
    volume refused "hostPath: {path: $out/options}, mountOptions: [noexec]"
    use refused refused
    is_held_back refused 'MountVolume.MountOptionSupport check failed for volume "refused-pv" : mount options are not supported for this volume type'
}

apparmor() {
    pod confined true "$bound, securityContext: {appArmorProfile: {type: RuntimeDefault}}" | create
    if grep -qs Y /sys/module/apparmor/parameters/enabled; then
        reports confined
    else
        becomes pod/confined '{.status.reason}: {.status.message}' 'AppArmor: Pod was rejected: Cannot enforce AppArmor: AppArmor is not enabled on the host'
    fi
}

admission_after_a_restart() {
    local port='ports: [{containerPort: 8099, hostPort: 8099}]'
    pod port-z true "$bound" "$port" | create
    reports port-z
    stop_kubelet
    pod port-a true "$bound" "$port" | create
    start_kubelet
    becomes pod/port-a '{.status.reason}' NodePorts
    becomes pod/port-z '{.status.phase}' Running
}

# Without an attachment the test driver refuses to stage.
refused_staging() {
    csi_driver stage.test 'attachRequired: false'
    start_csi stage.test
    volume unstaged 'csi: {driver: stage.test, volumeHandle: h}'
    use unstaged unstaged
    is_held_back unstaged 'code = InvalidArgument'
    kubectl delete pod unstaged > /dev/null
    until_true "$limit" "nothing is staged" equals '' find "$dir/kubelet/plugins" -path '*/stage.test/*' -name vol_data.json
    absent grep unstage "$out/stage.test/calls"
}

# One pod arrives and another leaves while the driver is gone. The volume keeps its data.
csi_driver_returns() {
    local calls=$out/back.test/calls
    mkdir -p "$out/back.test/volumes/back-pv"
    start_csi back.test
    volume back 'csi: {driver: back.test, volumeHandle: h}'
    use back leaving 'echo kept > /data/file'
    reports leaving
    kill -TERM "$(cat "$out/back.test.pid")"
    becomes "csinode/$node" '{.spec.drivers[?(@.name=="back.test")].name}' ''
    use back arriving 'cat /data/file'
    is_held_back arriving 'driver name back.test not found in the list of registered CSI drivers'
    force_delete leaving
    start_csi back.test
    reports arriving kept
    until_true "$limit" "the deleted pod's mount is gone" grep unpublish "$calls"
    kubectl delete pod arriving > /dev/null
    until_true "$limit" "the volume is detached" absent attachment_of back.test
    equals 'unstage h' tail -n 1 "$calls"
    equals '' sed -n /back-pv/p /proc/self/mountinfo
}

attachment_of() { kubectl get volumeattachments -o "jsonpath={.items[?(@.spec.attacher==\"$1\")].metadata.name}" | grep .; }

attachment_becomes_unnecessary() {
    volume late 'csi: {driver: late.test, volumeHandle: h}'
    use late late
    until_true "$limit" "the volume is in use" shows late.test kubectl get nodes -o 'jsonpath={..volumesInUse}'
    until_true "$limit" "the attachment exists" attachment_of late.test
    csi_driver late.test 'attachRequired: false'
    until_true "$limit" "the attachment is gone" absent attachment_of late.test
}

attachment_limit() {
    if [[ $KEELSON_UPSTREAM = *kubelet* ]]; then
        # The gate is off by default in 1.34.
        echo 'featureGates: {MutableCSINodeAllocatableCount: true}' >> "$dir/kubelet/config.yaml"
        signal TERM kubelet
    fi
    csi_driver full.test 'nodeAllocatableUpdatePeriodSeconds: 10'
    volume full 'csi: {driver: full.test, volumeHandle: h}'
    use full full
    until_true "$limit" "the attachment exists" attachment_of full.test
    kubectl patch volumeattachment "$(attachment_of full.test)" --subresource status --type merge \
        -p '{"status": {"attachError": {"errorCode": 8, "message": "full"}}}' > /dev/null
    becomes pod/full '{.status.phase} {.status.reason}' 'Failed VolumeAttachmentLimitExceeded'
}

vanished_dra_drivers() {
    local name
    for name in staying stopped killed; do start_dra "$name.test"; done
    kill -TERM "$(cat "$out/stopped.test.pid")"
    kill -KILL "$(cat "$out/killed.test.pid")"
    becomes resourceslices '{..metadata.name}' staying.test
}

# claim_device DRIVER [CLAIM]: a pod with a claim, by default "device".
claim_device() {
    create << YAML
{apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: $1}, spec: {selectors: [{cel: {expression: "device.driver == '$1'"}}]}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: ${2:-device}}, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: $1}}]}}}
YAML
    pod "$1" true "resourceClaims: [{name: c, resourceClaimName: ${2:-device}}]" | create
}

# The pod is scheduled before the kubelet removes the driver's slices.
dra_driver_returns() {
    start_dra absent.test
    kill -TERM "$(cat "$out/absent.test.pid")"
    claim_device absent.test absent
    is_held_back absent.test 'DRA driver absent.test is not registered'
    kubectl delete resourceslice --ignore-not-found absent.test > /dev/null
    start_dra absent.test
    reports absent.test
    kubectl delete pod absent.test > /dev/null
}

recreated_claim() {
    start_dra old.test
    start_dra new.test
    claim_device old.test
    reports old.test
    kill -STOP "$(cat "$out/old.test.pid")"
    force_delete old.test
    kubectl delete resourceclaim device > /dev/null
    claim_device new.test
    is_held_back new.test 'old ResourceClaim with same name device and different UID'
    kill -CONT "$(cat "$out/old.test.pid")"
    reports new.test
}

device_health() {
    local health='{..allocatedResourcesStatus[*].name}: {..allocatedResourcesStatus..health}' names='health.test/zero claim:c'
    start_dra health.test
    becomes "node/$node" '{.status.allocatable.health\.test/zero}' 2
    create << YAML
{apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: health}, spec: {selectors: [{cel: {expression: "device.driver == 'health.test'"}}]}}
---
{apiVersion: resource.k8s.io/v1, kind: ResourceClaim, metadata: {name: health}, spec: {devices: {requests: [{name: a, exactly: {deviceClassName: health}}]}}}
YAML
    pod health true 'resourceClaims: [{name: c, resourceClaimName: health}]' 'resources: {claims: [{name: c}], limits: {health.test/zero: 1}}' | create
    becomes pod/health "$health" "$names: Healthy Healthy"
    kill -USR1 "$(cat "$out/health.test.pid")"
    becomes pod/health "$health" "$names: Unhealthy Unhealthy"
    kill -TERM "$(cat "$out/health.test.pid")"
    becomes pod/health "$health" "$names: Unknown Unknown"
    kubectl delete resourceslice --ignore-not-found health.test > /dev/null
    start_dra health.test
    becomes pod/health "$health" "$names: Healthy Healthy"
    kubectl delete pod health > /dev/null
}

# The old pod logs its SIGTERM and keeps writing. The new one reports whether the file still grows.
forced_deletion_while_down() {
    pod db "trap 'echo term' TERM; echo done; while :; do echo >> /out/beats; sleep 0.2; done" "$bound" | create
    reports db
    exec 4< "$out/db"
    stop_kubelet
    force_delete db
    pod db 'rm /out/beats; sleep 2; [ -e /out/beats ] || echo alone' "$bound" | create
    start_kubelet
    reports db alone
    grep -x term <&4
}

# The pod keeps its claim until the driver has unprepared it. Meanwhile another driver's pod starts.
hanging_dra_driver() {
    start_dra hanging.test
    start_dra other.test
    claim_device hanging.test hanging
    reports hanging.test
    kill -STOP "$(cat "$out/hanging.test.pid")"
    kubectl delete pod hanging.test --wait=false > /dev/null
    becomes pod/hanging.test '{..state.terminated.reason}' Error
    claim_device other.test other
    limit=30 reports other.test
    equals Running kubectl get pod hanging.test -o 'jsonpath={.status.phase}'
    equals hanging.test kubectl get resourceclaim hanging -o 'jsonpath={..reservedFor..name}'
    kill -CONT "$(cat "$out/hanging.test.pid")"
    becomes resourceclaim/hanging '{.status.allocation}' ''
    shows 'unprepare hanging' cat "$out/hanging.test.log"
    kubectl delete pod other.test > /dev/null
}

# call_pods_api METHOD: sends an empty request.
call_pods_api() {
    printf '\0\0\0\0\0' | curl -sN --max-time "$limit" --http2-prior-knowledge --unix-socket "$dir/kubelet/pods-api/pods-api.sock" \
        -H 'content-type: application/grpc' --data-binary @- "http://localhost/v1alpha1.Pods/$1"
}

watch_shows() { tr -cd '[:print:]' < "$out/watch" | grep "$1"; }

pods_api() {
    call_pods_api WatchPods > "$out/watch" &
    until_true "$limit" "the watch has begun" test -s "$out/watch"
    pod listed true "$bound" | create
    until_true "$limit" "the watch shows the running pod" watch_shows 'listed.*containerd://'
    call_pods_api ListPods | grep -a listed > /dev/null
}

# reconfigure [YAML]: restarts the kubelet with these fields in place of its own.
reconfigure() {
    local file=$dir/kubelet/config.yaml keys before
    [ -e "$file.first" ] || cp "$file" "$file.first"
    keys=$(grep -o '^[A-Za-z]*' <<< "${1:-none}" | paste -sd '|')
    { awk -v keys="^($keys):" '/^[A-Za-z]/ { skip = $0 ~ keys } !skip' "$file.first"; echo "${1:-}"; } > "$file"
    before=$(cat "$dir/run/kubelet.pid")
    [[ $KEELSON_UPSTREAM != *kubelet* ]] || rm -f "$dir"/kubelet/{cpu,memory}_manager_state
    signal KILL kubelet
    until_true "$limit" "the kubelet has stopped" test ! -e "/proc/$before"
    until_true "$limit" "the kubelet is healthy" curl -sf http://127.0.0.1:10248/healthz
}

# Needs two CPUs. With one NUMA node this tests the path from the settings to the container.
pinned_pod() {
    local cpus
    cpus=$(nproc --all)
    reconfigure "cpuManagerPolicy: static
reservedSystemCPUs: 0-$((cpus - 2))
memoryManagerPolicy: Static
reservedMemory: [{numaNode: 0, limits: {memory: 100Mi}}]
evictionHard: {memory.available: 100Mi}
systemReserved: {}
kubeReserved: {}
topologyManagerPolicy: single-numa-node"
    start_dra numa.test
    becomes "node/$node" '{.status.allocatable.numa\.test/zero}' 2
    pod pinned 'grep Cpus_allowed_list /proc/self/status; env' "$bound" 'resources: {limits: {cpu: 1, memory: 64Mi, numa.test/zero: 1}}' | create
    reports pinned $'\t'$((cpus - 1)) DEVICES=b
    equals "$((cpus - 1))" jq -r '.entries[].c' "$dir/kubelet/cpu_manager_state"
    equals $((64 << 20)) jq '.entries[].c[].size' "$dir/kubelet/memory_manager_state"
    pod unaligned true "$bound" 'resources: {limits: {cpu: 1, memory: 64Mi}}' | create
    becomes pod/unaligned '{.status.reason}: {.status.message}' \
        'TopologyAffinityError: Pod was rejected: Resources cannot be allocated with Topology locality'
    kubectl delete pod pinned > /dev/null
    kill "$(cat "$out/numa.test.pid")"
    reconfigure
}

cpu_period_and_log_query() {
    reconfigure $'cpuCFSQuotaPeriod: 20ms\nenableSystemLogQuery: true\nfeatureGates: {CustomCPUCFSQuotaPeriod: true, NodeLogQuery: true}'
    pod period 'cd /sys/fs/cgroup; cat cpu.max cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us | xargs' "$bound" 'resources: {limits: {cpu: 500m}}' | create
    reports period '10000 20000'
    echo logged > /var/log/service.log
    equals logged kubectl get --raw "/api/v1/nodes/$node/proxy/logs/?query=service"
    kubectl delete pod period > /dev/null
    reconfigure
}

mkdir "$out"
until_true "$limit" "the service account exists" kubectl get serviceaccount default
own=(busy_mount growing_device growing_directory mount_in_a_sub_path two_exclusive_claims forced_deletion_while_down
    device_health pods_api trust_bundles key_types refused_certificates mutual_tls)
# Upstream's 1.34 lacks these features or has them off, takes exclusive volumes one by one, and starts a pod while its
# force-deleted predecessor still runs.
[ -z "$KEELSON_UPSTREAM" ] || own=()
[ $# -gt 0 ] || set -- volume_of_another_node local_paths local_device pinned_pod mount_options apparmor admission_after_a_restart one_pod_at_a_time \
    refused_staging csi_driver_returns attachment_becomes_unnecessary vanished_dra_drivers dra_driver_returns \
    recreated_claim hanging_dra_driver attachment_limit cpu_period_and_log_query "${own[@]}"
run_steps "$@"
