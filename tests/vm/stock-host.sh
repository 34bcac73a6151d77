#!/usr/bin/env bash
# Runs inside the virtual machine: a host prepared as Kubernetes' installation guide says, from package to reset.
# A boot is expensive, so a failed step is reported and the others still run.
# shellcheck disable=SC2317
set -uo pipefail
[ "$0" = /test/script ] || { echo "start this through tests/vm/run.sh" >&2; exit 2; }
# shellcheck source=tests/machines/assert.sh
. /test/assert.sh
export KUBECONFIG=/etc/kubernetes/admin.conf
poll=8 config=/etc/containerd/config.toml

install_package() {
    equals cgroup2fs stat -fc %T /sys/fs/cgroup
    ip link add lan type bridge
    ip address add 192.0.2.10/24 dev lan
    ip link set lan up
    ip route add default via 192.0.2.1
    dpkg -i /test/*.deb > /dev/null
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
    # Emulation is too slow for the usual limits; see also init.yaml.
    systemctl service-watchdogs no
    kubeadm init --config /test/init.yaml > /dev/null
    until_true 480 "every component is healthy" kubeadm status
}

service_answers() { curl -sSf --max-time 5 http://10.96.0.80; }

pod_and_service_work() {
    until_true 300 "a pod is created" kubectl run web --image=keelson.local/web:1 --overrides='{"spec": {"containers":
        [{"name": "web", "image": "keelson.local/web:1", "resources": {"limits": {"memory": "64Mi"}}}]}}'
    kubectl expose pod web --port 80 --cluster-ip 10.96.0.80
    until_true 480 "its Service answers" service_answers
    shows kubepods.slice cat "/proc/$(pidof pause)/cgroup"
    until_true 180 "its name resolves" shows "Hello from web" kubectl exec web -- fetch web
}

units_are_protected() {
    local unit
    equals -999 cat "/proc/$(pidof kubelet)/oom_score_adj"
    for unit in kube-store kube-apiserver kube-controller-manager kube-scheduler cluster-dns keelson-balancer; do
        systemd-analyze security --no-pager --threshold=25 "$unit.service" | tail -n 1
    done
}

rules_survive_firewall_reload() {
    systemctl restart nftables
    until_true 180 "the Service answers after a firewall reload" service_answers
}

pod_cgroup_follows_the_pod() {
    local slice
    slice=/sys/fs/cgroup$(dirname "$(cut -d: -f3 "/proc/$(pidof pause)/cgroup")")
    systemctl daemon-reload
    equals $((64 << 20)) cat "$slice/memory.max"
    shows 1 cat "$slice"/*.scope/memory.oom.group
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

failed=0
for step in install_package preflight_names_disabled_cri init_with_systemd_cgroups pod_and_service_work \
    units_are_protected rules_survive_firewall_reload pod_cgroup_follows_the_pod reset_and_remove; do
    (set -e; $step)
    code=$?
    say "$step: exit status $code"
    [ $code = 0 ] || { failed=1; journalctl --no-pager -n 40; journalctl --no-pager -n 20 -u kubelet; }
done
exit $failed
