#!/usr/bin/env bash
# Runs inside the virtual machine: a host prepared as Kubernetes' installation guide says, with Docker, swap and
# systemd-resolved, from package to reset.
# A boot is expensive, so a failed step is reported and the others still run.
# shellcheck disable=SC2317
set -uo pipefail
[ "$0" = /test/script ] || { echo "start this through tests/system/vm/run.sh" >&2; exit 2; }
. "${0%/*}/assert.sh"
. "${0%/*}/steps.sh"
export KUBECONFIG=/etc/kubernetes/admin.conf
poll=3 config=/etc/containerd/config.toml

install_package() {
    equals cgroup2fs stat -fc %T /sys/fs/cgroup
    ip link add lan type bridge
    ip address add 192.0.2.10/24 dev lan
    ip link set lan up
    ip route add default via 192.0.2.1
    mkdir -p /etc/systemd/resolved.conf.d
    printf '[Resolve]\nDNS=192.0.2.53\n' > /etc/systemd/resolved.conf.d/test.conf
    systemctl restart systemd-resolved
    ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
    (umask 077; fallocate -l 128M /swap)
    mkswap -q /swap
    swapon /swap
    systemctl start docker
    shows '-P FORWARD DROP' iptables -S FORWARD
    apt-get install -y -qq /test/*.deb > /dev/null
    say "$(uname -r), $(systemctl --version | sed -n 1p), $(nft --version), $(containerd --version)"
    containerd config dump | sed 's/SystemdCgroup = false/SystemdCgroup = true/; /^imports/d' > /test/containerd.toml
}

preflight_names_disabled_cri() {
    echo 'disabled_plugins = ["cri"]' > "$config"
    systemctl restart containerd
    fails_with 'remove "cri" from disabled_plugins' kubeadm init
}

init_with_systemd_cgroups() {
    cp /test/containerd.toml "$config"
    systemctl restart containerd
    ctr -n k8s.io images import /test/web.tar > /dev/null
    kubeadm init --config /test/init.yaml > /dev/null
    until_true 480 "every component is healthy" kubeadm status
    ! compgen -G '/test/containerd_*.deb' > /dev/null || shows containerd://2. kubectl get nodes -o wide
}

service_answers() { curl -sSf --connect-timeout 1 --max-time 5 http://10.96.0.80; }

pod_and_service_work() {
    until_true 300 "a pod is created" kubectl run web --image=keelson.local/web:1 --overrides='{"spec": {"containers":
        [{"name": "web", "image": "keelson.local/web:1", "resources": {"limits": {"memory": "64Mi"}}}]}}'
    kubectl expose pod web --port 80 --cluster-ip 10.96.0.80
    until_true 480 "its Service answers" service_answers
    shows kubepods.slice cat "/proc/$(pidof pause)/cgroup"
    until_true 180 "its name resolves" shows "Hello from web" kubectl exec web -- fetch web
}

pods_work_beside_docker_and_resolved() {
    kubectl run client --image=keelson.local/web:1 --overrides='{"spec": {"dnsPolicy": "Default"}}'
    until_true 300 "one pod reaches another" shows "Hello from web" kubectl exec client -- fetch 10.96.0.80
    shows 'nameserver 192.0.2.53' kubectl exec client -- cat /etc/resolv.conf
    equals $'0\n1000' kubectl exec client -- cat /sys/fs/cgroup/memory.swap.max /proc/1/oom_score_adj
    kubectl delete pod client --grace-period=1
}

out_of_memory_ends_the_container() {
    kubectl exec web -- tail /dev/zero 2> /dev/null || true
    until_true 180 "a child process's OOM kill restarts the container" \
        equals OOMKilled kubectl get pod web -o jsonpath='{.status.containerStatuses[0].lastState.terminated.reason}'
    until_true 180 "it serves again" service_answers
}

# write_to_claim NAME: a root pod writes 4 MB to a new claim of 8 MiB, then tries 16 MB more.
write_to_claim() {
    kubectl apply -f - > /dev/null << END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  restartPolicy: Never
  volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]
  containers:
  - name: main
    image: keelson.local/web:1
    command: [sh, -c, "for mb in 4 16; do head -c \${mb}000000 /dev/zero > /data/\$mb; echo \$?; done 2> /dev/null"]
    volumeMounts: [{name: data, mountPath: /data}]
END
    until_true 300 "the pod $1 has ended" equals Succeeded kubectl get pod "$1" -o jsonpath='{.status.phase}'
}

# volumes_have_quotas MKFS OPTION...
volumes_have_quotas() {
    local data=/var/lib/keelson/local-storage name=${1#mkfs.}
    truncate -s 320M "/test/$name.img"
    "$@" -q "/test/$name.img"
    mount -o loop,prjquota "/test/$name.img" "$data"
    systemctl restart keelson-local-storage
    write_to_claim "$name"
    equals $'0\n1' kubectl logs "$name"
    [ "$(du -sk "$data"/pvc-* | cut -f 1)" -le 8192 ]
    say "$name stops the write at the claim's size"
    kubectl patch pvc "$name" -p '{"spec": {"resources": {"requests": {"storage": "32Mi"}}}}' > /dev/null
    until_true 180 "the claim has grown" equals 32Mi kubectl get pvc "$name" -o jsonpath='{.status.capacity.storage}'
    # Root may exceed quotas on ext4.
    setpriv --reuid 1000 head -c 16000000 /dev/zero > "$(echo "$data"/pvc-*)/more"
    say "$name allows the write after an expansion"
    kubectl delete "pod/$name" "pvc/$name" > /dev/null
    # The add-on has the file system open until it has synced the deletion.
    until_true 180 "its volume is deleted" equals "" kubectl get persistentvolumes -o name
    equals "" find "$data" -name 'pvc-*'
    umount "$data"
}

volumes_have_quotas_on_ext4() { volumes_have_quotas mkfs.ext4 -O quota,project; }
volumes_have_quotas_on_xfs() { volumes_have_quotas mkfs.xfs; }

oversized_volume_is_reported_without_quotas() {
    systemctl restart keelson-local-storage
    write_to_claim plain
    equals $'0\n0' kubectl logs plain
    until_true 180 "its claim has an event" shows VolumeOverCapacity kubectl events --for pvc/plain
    kubectl delete pod/plain pvc/plain > /dev/null
}

no_unit_crashed() { absent journalctl --quiet --grep '^(k|cluster-|cloud-).*Scheduled restart job' _PID=1; }

units_are_protected() {
    local unit
    equals -999 cat "/proc/$(pidof kubelet)/oom_score_adj"
    for unit in kube-store kube-apiserver kube-controller-manager kube-scheduler cluster-dns keelson-balancer; do
        systemd-analyze security --no-pager --threshold=25 "$unit.service" | tail -n 1
    done
}

rules_survive_firewall_reload() {
    systemctl restart nftables
    say "the firewall is reloaded"
    poll=0.2 until_true 180 "the Service answers after a firewall reload" service_answers
}

pod_cgroup_follows_the_pod() {
    local slice
    slice=/sys/fs/cgroup$(dirname "$(cut -d: -f3 "/proc/$(pidof pause)/cgroup")")
    shows 1 cat "$slice"/*.scope/memory.oom.group
    systemctl daemon-reload
    equals $((64 << 20)) cat "$slice/memory.max"
    shows workingSetBytes kubectl get --raw /api/v1/nodes/node1/proxy/stats/summary
    kubectl delete pod web --grace-period=1
    until_true 180 "the pod's slice is removed" test ! -e "$slice"
}

reset_and_remove() {
    fails_with 'still a Keelson node' dpkg -r keelson
    kubeadm reset --force > /dev/null
    test ! -e /sys/fs/cgroup/kubepods.slice
    dpkg -r keelson > /dev/null
}

show_state() { journalctl --no-pager -n 40; journalctl --no-pager -n 20 -u kubelet; }

for suite in install_package preflight_names_disabled_cri init_with_systemd_cgroups pod_and_service_work \
    pods_work_beside_docker_and_resolved out_of_memory_ends_the_container units_are_protected \
    rules_survive_firewall_reload pod_cgroup_follows_the_pod volumes_have_quotas_on_{ext4,xfs} \
    oversized_volume_is_reported_without_quotas no_unit_crashed reset_and_remove; do
    try_steps "$suite"
done
exit_with_reports
