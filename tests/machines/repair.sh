#!/usr/bin/env bash
# The repairs of control nodes, on three machines installed from the Debian package: an emptied and a damaged store
# member, a changed address, a lost majority, a truncated log on the only member, and `reset --keep-data`.
#   repair.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
# shellcheck disable=SC2317
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
suite=repair bin=${1:-${CARGO_TARGET_DIR:-$here/../../target}/release}
# shellcheck source=tests/machines/cluster.sh
. "$here/cluster.sh"

store_log_has() { until_true 60 "the store on $1 says '$2'" shows "$2" machine "$1" journalctl -u kube-store -n 20; }
address_of() { awk -v name="$1" '$2 == name { print $1 }' "$work/$1/etc/hosts"; }
has_write() { until_true 120 "$1 serves the write '$2'" k --server "https://$(address_of "$1"):6443" get configmap "$2"; }
write() { use_admin_of "$1"; until_true 120 "the write '$2' is acknowledged" k create configmap "$2"; }

# readdress NAME OLD NEW: reboots a machine with another address.
readdress() {
    machine_off "$1"
    sed -i "s/10\.98\.7\.$2\b/10.98.7.$3/" "$work/$1/etc/hosts" "$work/$1/etc/systemd/network/10-host0.network"
    machine_boot "$1"
    until_true 60 "$1 has its new address" shows "10.98.7.$3" machine "$1" ip route get 10.98.7.254
}

create_cluster() {
    local name number=0
    prepare deb
    for name in c1 c2 c3; do
        new_machine $name $((++number))
        install_deb $name
    done
    quietly machine c1 kubeadm init --addons none --token $token --upload-certs --certificate-key "$key" \
        --apiserver-cert-extra-sans kept.example
    for name in c2 c3; do quietly join_control $name 10.98.7.1; done
    write c1 first
    shows '"healthy": true' machine c1 kube-store status
}

emptied_founder() {
    machine c1 sh -c 'systemctl stop kube-store; rm -r /var/lib/etcd; systemctl start --no-block kube-store'
    store_log_has c1 'does not found a new cluster'
    shows 'This would' machine c1 kubeadm repair member --dry-run
    timed "repair of an emptied member" machine c1 kubeadm repair member
    equals 3 voters c1
    has_write c1 first
    shows 'because it works' machine c1 kubeadm repair member
}

changed_address_of_one_of_three() {
    readdress c3 3 13
    timed "repair of an address" machine c3 kubeadm repair address
    shows https://10.98.7.13:2380 machine c1 kube-store member list
    has_write c3 first
    until_true 120 "the Node has the new address" shows 10.98.7.13 k get node c3 -o wide
}

lost_majority() {
    fails_with 'has quorum' machine c2 kubeadm repair quorum
    write c1 newest
    has_write c2 newest
    machine_off c1
    machine_off c3
    until_true 60 "c2 has no quorum" shows '"hasQuorum": false' machine c2 kube-store status
    timeout 60 nsenter --target "$(machine_leader c2)" --all systemctl restart kube-store
    shows 'This would' machine c2 kubeadm repair quorum --dry-run
    timed "repair of the quorum" machine c2 kubeadm repair quorum
    quietly machine c2 kubeadm repair quorum
    has_write c2 newest
    write c2 alone
}

former_member_returns() {
    machine_boot c1
    store_log_has c1 'belongs to cluster'
    timed "return of a former member" machine c1 kubeadm repair member --from 10.98.7.2
    equals 2 voters c2
    has_write c1 alone
    quietly machine c1 kubeadm reset --force
    quietly k delete node c1
    machine_off c1
}

truncated_log_of_the_only_member() {
    write c2 last
    machine c2 sh -c 'systemctl stop kube-store; truncate -s 4096 /var/lib/etcd/member/wal/*.wal; systemctl start --no-block kube-store'
    store_log_has c2 'acknowledged writes are missing'
    timed "recovery of the only member" machine c2 kubeadm repair member
    has_write c2 last
}

changed_address_of_the_only_node() {
    readdress c2 2 12
    timed "repair of the only address" machine c2 kubeadm repair address
    write c2 moved
    shows 10.98.7.12:6443 k get configmap -n kube-public cluster-info -o yaml
}

init_resumes_kept_data() {
    quietly machine c2 kubeadm reset --force --keep-data
    readdress c2 12 22
    timed "init on kept data" machine c2 kubeadm init --token $token --upload-certs --certificate-key "$key"
    has_write c2 moved
    use_admin_of c2
    shows kept.example k get configmap -n kube-system kubeadm-config -o yaml
    machine_boot c1
    timed "join of a control node" join_control c1 10.98.7.22
    equals 2 voters c1
}

run_steps create_cluster emptied_founder changed_address_of_one_of_three lost_majority former_member_returns \
    truncated_log_of_the_only_member changed_address_of_the_only_node init_resumes_kept_data
