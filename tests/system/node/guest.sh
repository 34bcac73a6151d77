#!/usr/bin/env bash
# Runs inside the virtual machine of vm.sh, which is both the node and the storage server.
set -uo pipefail
[ "$0" = /test/script ] || { echo "start this through tests/system/node/vm.sh" >&2; exit 2; }
. "${0%/*}/assert.sh"
. "${0%/*}/steps.sh"
# Go programs are slow to emulate, so this script avoids kubectl and the CNI plugins.
host_network=true
out=/srv/out limit=300 poll=4 server=192.0.2.10 second=192.0.2.11 iqn=iqn.2026-01.com.example

# api PATH [CURL_OPTION...]
api() {
    local scope=namespaces/default/
    case $1 in nodes* | persistentvolumes*) scope= ;; esac
    curl -sS --fail-with-body -A test --cacert /etc/kubernetes/pki/ca.crt --cert /test/admin.pem "https://$server:6443/api/v1/$scope$1" "${@:2}"
}

create() {
    local object answer
    tr -d '\n' | sed 's/---/\n/g; s/$/\n/' | while read -r object; do
        [[ $object =~ kind:\ ([A-Za-z]+) ]] || continue
        answer=$(api "${BASH_REMATCH[1],,}s" -H 'Content-Type: application/yaml' --data-binary $'---\n'"$object") || { echo "$answer"; return 1; }
    done
}

delete_pods() {
    local name
    for name; do api "pods/$name" -X DELETE > /dev/null; done
    for name; do is_gone "$name"; done
}

is_gone() { until_true $limit "$1 is gone" fails_with NotFound api "pods/$1"; }

# has PATH TEXT
has() { until_true $limit "$1 has '$2'" shows "$2" api "$1"; }

lacks() { local answer; answer=$(api "$1") && [[ $answer != *"$2"* ]]; }

diagnose() { journalctl --no-pager -n 15 -u kubelet; api 'events?fieldSelector=type=Warning' | grep -oP '"message":.*?[^\\]",'; }

prepare_host() {
    mkdir -m 777 "$out"
    ip link add lan up type bridge
    ip address add $server/24 dev lan
    ip address add $second/24 dev lan
    ip route add default via 192.0.2.1
    echo 8 > /proc/sys/vm/nr_hugepages
    containerd config dump | sed '/SystemdCgroup/s/false/true/; /disable_hugetlb/s/true/false/; /^imports/d' > /test/containerd.toml
    cp /test/containerd.toml /etc/containerd/config.toml
    systemctl restart containerd
    ctr -n k8s.io images import /test/web.tar > /dev/null
    systemctl service-watchdogs no
}

start_cluster() {
    dpkg -i /test/*.deb > /dev/null
    cat /test/init.yaml - > /test/node.yaml << YAML
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cpuManagerPolicy: static
reservedSystemCPUs: "0"
shutdownGracePeriod: 240s
shutdownGracePeriodCriticalPods: 120s
YAML
    kubeadm init --config /test/node.yaml --addons none --skip-phases addon/kube-proxy,addon/coredns > /dev/null
}

connect() {
    sed -n '/client-certificate-data/,$p' /etc/kubernetes/admin.conf | grep -o 'LS0t.*' | base64 -d > /test/admin.pem
    has serviceaccounts default
}

start_servers() {
    local lun
    mkdir -p /srv/nfs
    echo "/srv/nfs 192.0.2.0/24(rw,no_root_squash,no_subtree_check)" > /etc/exports
    systemctl stop multipathd.socket multipathd
    systemctl start nfs-server tgt iscsid
    exportfs -r
    tgtadm --mode target --op new --tid 1 --targetname $iqn:chap
    tgtadm --mode target --op bind --tid 1 --initiator-address ALL
    tgtadm --mode account --op new --user node --password twelve-bytes
    tgtadm --mode account --op bind --tid 1 --user node
    tgtadm --mode target --op new --tid 2 --targetname $iqn:named
    tgtadm --mode target --op bind --tid 2 --initiator-name $iqn:client
    for lun in 1-1 1-2 2-1; do
        truncate -s 320M /srv/lun$lun
        tgtadm --mode logicalunit --op new --tid ${lun%-*} --lun ${lun#*-} --backing-store /srv/lun$lun
    done
}

# claim NAME MODE VOLUME_FIELDS: prints a PersistentVolume and its claim.
claim() {
    local common="metadata: {name: $1}, spec: {accessModes: [ReadWriteOnce], volumeMode: $2, storageClassName: ''"
    printf -- '---\n{apiVersion: v1, kind: %s}}\n' "PersistentVolume, $common, capacity: {storage: 1Mi}, $3" \
        "PersistentVolumeClaim, $common, volumeName: $1, resources: {requests: {storage: 1Mi}}"
}

process_of() { echo "/proc/$(pgrep -of "cat /out/$1.exit")"; }

kill_kubelet() {
    kill -9 "$(pidof kubelet)"
    until_true $limit "the kubelet is back" curl -sf http://127.0.0.1:10248/healthz
}

nfs_data_outlives_pod_and_kubelet() {
    {
        claim nfs Filesystem "nfs: {server: $server, path: /srv/nfs}, mountOptions: [nfsvers=3]"
        data_pod nfs-writer 'echo kept > /data/file; grep /data /proc/mounts' 'persistentVolumeClaim: {claimName: nfs}'
    } | create
    reports nfs-writer vers=3
    kill_kubelet
    delete_pods nfs-writer
    absent findmnt --list -t nfs
    data_pod nfs-reader 'cat /data/file; touch /data/new' "nfs: {server: $second, path: /srv/nfs, readOnly: true}" | create
    reports nfs-reader kept Read-only
}

hung_nfs_server_blocks_only_its_pods() {
    nft 'table inet outage { chain input { type filter hook input priority 0; tcp dport 2049 drop; }; }'
    data_pod nfs-waiter 'cat /data/file' 'persistentVolumeClaim: {claimName: nfs}' | create
    until_true $limit "a mount hangs" pidof mount.nfs
    shows nfs-reader api nodes/node1/proxy/stats/summary
    api pods/nfs-reader -X DELETE > /dev/null
    pod unrelated true | create
    reports unrelated
    delete_pods unrelated
    nft delete table inet outage
    reports nfs-waiter kept
    delete_pods nfs-waiter
    is_gone nfs-reader
    equals kept cat /srv/nfs/file
}

chap_secret() {
    printf -- '---\n{apiVersion: v1, kind: Secret, metadata: {name: %s}, stringData: {%s}}\n' \
        "$1" "node.session.auth.username: node, node.session.auth.password: $2"
}

# chap_disk LUN SECRET [FIELDS]
chap_disk() { echo "iscsi: {targetPortal: $server, iqn: '$iqn:chap', lun: $1, chapAuthSession: true, secretRef: {name: $2}, ${3:-}}"; }

nothing_is_attached() {
    equals '' ls /sys/class/iscsi_session
    until_true $limit "the node lists no volume" lacks nodes/node1 kubernetes.io/iscsi
}

iscsi_reports_a_wrong_password() {
    { chap_secret wrong not-the-password; data_pod refused true "$(chap_disk 1 wrong)"; } | create
    has events 'authorization failure'
    delete_pods refused
    test "$({ journalctl -u kubelet; api events; } | grep -c not-the-password)" = 0
}

iscsi_data_outlives_pod_and_kubelet() {
    {
        chap_secret chap twelve-bytes
        claim files Filesystem "$(chap_disk 1 chap), mountOptions: [noatime]"
        claim raw Block "$(chap_disk 2 chap)"
        data_pod writer 'echo kept > /data/file; grep /data /proc/mounts' 'persistentVolumeClaim: {claimName: files}' \
            'securityContext: {runAsUser: 1000, fsGroup: 2000}'
        pod raw 'echo raw > /dev/disk' '' 'volumeDevices: [{name: raw, devicePath: /dev/disk}]' '' \
            '{name: raw, persistentVolumeClaim: {claimName: raw}}'
    } | create
    reports writer 'ext4 rw,noatime'
    reports raw
    kill_kubelet
    delete_pods raw
    equals raw head -c 3 /srv/lun1-2
    # The session that both LUNs shared is still open.
    echo later | dd "of=$(process_of writer)/root/data/file" oflag=append conv=notrunc,fsync status=none
    until_true $limit "the volume has statistics" shows 'persistentvolumeclaim="files"' api nodes/node1/proxy/metrics
    delete_pods writer
    nothing_is_attached
    data_pod reader 'cat /data/file; touch /data/new' "$(chap_disk 1 chap 'readOnly: true')" | create
    reports reader kept later Read-only
    delete_pods reader
}

iscsi_uses_multipath_and_the_initiator_name() {
    printf 'defaults {\n find_multipaths yes\n}\n' > /etc/multipath.conf
    systemctl start multipathd
    data_pod paths 'grep /data /proc/mounts' \
        "iscsi: {targetPortal: $server, portals: [$second], iqn: '$iqn:named', lun: 1, fsType: xfs, initiatorName: '$iqn:client'}" | create
    reports paths /dev/mapper/ xfs
    delete_pods paths
    nothing_is_attached
}

huge_pages_are_mounted_and_limited() {
    pod huge 'cat /sys/fs/cgroup/hugetlb.2MB.max; fallocate -l 4194304 /data/a && echo fits; fallocate -l 2097152 /data/b || echo limited' \
        '' 'resources: {limits: {hugepages-2Mi: 4Mi, memory: 64Mi}}' '{name: data, mountPath: /data}' \
        '{name: data, emptyDir: {medium: HugePages}}' | create
    reports huge 4194304 fits limited
    delete_pods huge
    shows ' 8' grep HugePages_Free /proc/meminfo
}

cpus_of() { awk '/Cpus_allowed_list/ { print $2 }' "$(process_of "$1")/status"; }

guaranteed_pod_has_an_exclusive_cpu() {
    pod shared true | create
    reports shared
    equals 0-1 cpus_of shared
    pod pinned 'cat /sys/fs/cgroup/cpu.max' '' 'resources: {limits: {cpu: 1, memory: 64Mi}}' | create
    reports pinned 'max 100000'
    until_true $limit "the other pod leaves the CPU" equals 0 cpus_of shared
    kill_kubelet
    pod late true | create
    reports late
    equals 0 cpus_of late
    equals 1 cpus_of pinned
    delete_pods pinned late
    until_true $limit "the CPU returns to the pool" equals 0-1 cpus_of shared
    delete_pods shared
}

# halt.target is replaced by a unit that only records when logind starts it. That also ends the shutdown.
shutdown_stops_pods_in_order() {
    printf '[Unit]\nWants=halted.service\nAfter=halted.service\n' > /run/systemd/system/halt.target
    printf '[Service]\nType=oneshot\nExecStart=echo halt\nStandardOutput=append:%s\n' "$out/order" > /run/systemd/system/halted.service
    systemctl daemon-reload
    {
        pod regular "trap 'until [ -e /out/proceed ]; do sleep 1; done; echo regular >> /out/order; exit' TERM" 'terminationGracePeriodSeconds: 600'
        pod critical "trap 'echo critical >> /out/order; exit' TERM" 'priorityClassName: system-node-critical'
    } | create
    reports regular
    reports critical
    equals 1 grep -c kubelet <(systemd-inhibit --list)
    systemctl halt
    has nodes/node1 'node is shutting down'
    pod rejected true 'nodeName: node1' | create
    has pods/rejected NodeShutdown
    touch "$out/proceed"
    until_true $limit "the host halts last" equals 'regular critical halt' xargs -a "$out/order"
    has pods/critical '"phase":"Failed"'
    has pods/critical 'imminent node shutdown'
    has nodes/node1 KubeletReady
}

[ $# -gt 0 ] || set -- prepare_host start_servers start_cluster connect \
    nfs_data_outlives_pod_and_kubelet hung_nfs_server_blocks_only_its_pods \
    iscsi_reports_a_wrong_password iscsi_data_outlives_pod_and_kubelet iscsi_uses_multipath_and_the_initiator_name \
    huge_pages_are_mounted_and_limited guaranteed_pod_has_an_exclusive_cpu shutdown_stops_pods_in_order
run_steps "$@"
