#!/usr/bin/env bash
# Runs inside the virtual machine of arm64.sh.
set -euo pipefail
[ "$0" = /test/script ] || { echo "start this through tests/system/vm/arm64.sh" >&2; exit 2; }
. "${0%/*}/assert.sh"
. "${0%/*}/steps.sh"
export KUBECONFIG=/test/admin.conf
suite=arm64-worker poll=5

show_state() { journalctl --no-pager -n 60; }

install_package() {
    udevadm settle
    card=$(basename /sys/class/net/e*)
    ip address add 10.98.7.2/24 dev "$card"
    ip link set "$card" up
    ip route add default via 10.98.7.254
    dpkg -i /test/*.deb > /dev/null
    # With the package's pause image in place, only the sample application is built.
    install -D /usr/lib/keelson/pause.tar /test/arm64/pause.tar
    /test/images/build.sh /test/arm64
    ctr -n k8s.io images import /test/arm64/web.tar > /dev/null
    say "the package is installed"
}

worker_joins_and_serves() {
    sh /test/join > /dev/null
    kubectl wait --for=condition=Ready node/node1 --timeout=300s
    equals "arm64 arm64" kubectl get node node1 -o jsonpath='{.status.nodeInfo.architecture} {.metadata.labels.kubernetes\.io/arch}'
    kubectl run arm --image=keelson.local/web:1 --overrides='{"spec": {"nodeSelector": {"kubernetes.io/arch": "arm64"},
        "securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}}}'
    kubectl expose pod arm --port 80
    kubectl wait --for=condition=Ready pod/arm --timeout=300s
    equals aarch64 kubectl exec arm -- uname -m
    until_true 180 "its pod reaches a Service on amd64 by name" shows "Hello from web" kubectl exec arm -- fetch web
    until_true 180 "a pod on amd64 reaches its Service" shows "Hello from arm" kubectl exec deployment/web -- fetch arm
    until_true 180 "it reports metrics" kubectl top pod arm
    until_true 180 "all its components are healthy" kubeadm status
    absent journalctl --quiet --grep '^(k|cluster-|cloud-).*Scheduled restart job' _PID=1
    kubectl delete pod arm --grace-period=1
    kubeadm reset --force > /dev/null
    dpkg -r keelson > /dev/null
    say "the node is reset"
}

run_steps install_package worker_joins_and_serves
