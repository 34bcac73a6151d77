#!/usr/bin/env bash
# The repairs of control nodes, on three of them and a worker installed from the Debian package: an emptied, a split and a
# damaged store member, the quota, changed addresses, a lost majority, a truncated log on the only member,
# `reset --keep-data` and a restore. Each repair is killed midway before it runs to its end.
#   repair.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/operator.sh"

store_log_has() { until_true 60 "the store on $1 says '$2'" shows "$2" machine "$1" journalctl -u kube-store -n 20; }
address_of() { awk -v name="$1" '$2 == name { print $1 }' "$work/$1/etc/hosts"; }
has_write() { until_true 120 "$1 serves the write '$2'" k --server "https://$(address_of "$1"):6443" get configmap "$2"; }
write() { use_admin_of "$1"; until_true 120 "the write '$2' is acknowledged" k create configmap "$2"; }

# kill_at_each NAME REPAIR TEXT...
kill_at_each() {
    local text
    for text in "${@:3}"; do kill_at "$1" "$text" kubeadm repair "$2"; done
}

# write_config NAME QUOTA_MIB
write_config() {
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, apiServer: {certSANs: [kept.example]},
        etcd: {local: {extraArgs: [{name: quota-backend-bytes, value: '$(($2 << 20))'}]}}}" > "$work/$1/root/cluster.yaml"
}

# readdress NAME OLD NEW: reboots a machine with another address.
readdress() {
    machine_off "$1"
    sed -i "s/10\.98\.7\.$2\b/10.98.7.$3/" "$work/$1/etc/hosts" "$work/$1/etc/systemd/network/10-host0.network"
    machine_boot "$1"
    until_true 60 "$1 has its new address" shows "10.98.7.$3" machine "$1" ip route get 10.98.7.254
}

create_cluster() {
    machines_with_package c1 c2 c3 w1
    write_config c1 8
    fails_with 'another host answers at 10.98.7.4' machine c1 kubeadm init --virtual-ip 10.98.7.4
    form_cluster 'c1 c2 c3' --config /root/cluster.yaml --addons none --token $token --upload-certs --certificate-key "$key"
    fails_with 'kubeadm remove-control-node c3' join_control w1 10.98.7.1 --node-name c3
    quietly join w1 10.98.7.1
    write c1 first
    shows '"healthy": true' machine c1 kube-store status
}

# The data vanishes during an upgrade, which must end without its timeouts, because the repair needs the node's lock.
emptied_founder() {
    local drop_in=$work/c1/etc/systemd/system/kube-store.service.d/empty.conf
    printf '[Service]\nExecStopPost=+rm -rf /var/lib/etcd\n' | install -D -m 644 /dev/stdin "$drop_in"
    echo 'spec: {containers: [{name: etcd, env: [{name: A, value: b}]}]}' | install -D /dev/stdin "$work/c1/root/patches/etcd.yaml"
    fails_with 'the previous files are back' machine c1 timeout 10m kubeadm upgrade node --patches /root/patches --health-timeout 1h
    rm "$drop_in"
    machine c1 systemctl daemon-reload
    store_log_has c1 'does not found a new cluster'
    status_shows c2 '^c1 +kube-store +Unhealthy .*does not start.*kubeadm repair member'
    shows 'This would' machine c1 kubeadm repair member --dry-run
}

# An operator who deletes the proof of the earlier run gets a second cluster.
second_cluster() {
    machine c1 sh -c 'rm /etc/kubernetes/pki/store/cluster-id*'
    status_shows c2 '^c1 +kube-store +Unhealthy .*belongs to cluster.*kubeadm repair member'
    machine c2 systemctl stop kube-store
    until_true 60 "c2 does not copy the second cluster" \
        fails_with 'systemctl stop kube-store' machine c2 kubeadm repair member --dry-run
    machine c1 systemctl stop kube-store
    machine c2 systemctl start kube-store
    until_true 60 "c2 has quorum again" shows '"hasQuorum": true' machine c2 kube-store status
    machine c1 systemctl start kube-store
    kill_at_each c1 member 'Stopping' 'The old files are in' 'Starting kube-store' 'Promoted'
    status_shows c1 '^c1 +kube-apiserver +Unhealthy .*interrupted'
    quietly machine c1 kubeadm repair member
    equals 3 voters c1
    has_write c1 first
    shows 'because it works' machine c1 kubeadm repair member
}

# moved_away NAME FILE COMMAND...: runs a command while a file of the machine is missing.
moved_away() {
    mv "$work/$1$2" "$work/moved"
    "${@:3}"
    mv "$work/moved" "$work/$1$2"
}

lost_files_are_named() {
    local pki=/etc/kubernetes/pki
    moved_away c2 $pki/apiserver-etcd-client.key fails_with 'repair certificates' machine c2 kubeadm repair quorum
    moved_away c2 $pki/ca.key status_shows c2 '^c2 +certificates +Unhealthy .*ca.key is missing'
    moved_away c2 /etc/kubernetes/keelson-node.json fails_with 'newest backup' machine c2 kubeadm repair member
    quietly machine c2 kubeadm backup /root/keys.tar
    tar -xOf "$work/c2/root/keys.tar" cluster.json | jq -j '.keys["ca.key"]' | cmp - "$work/c2$pki/ca.key"
}

overwritten_log() {
    # shellcheck disable=SC2016
    machine c2 sh -ec 'systemctl stop kube-store; set -- /var/lib/etcd/member/wal/*.wal
        dd if=/dev/urandom of="$1" bs=64 seek=2000 count=1 conv=notrunc status=none; systemctl start --no-block kube-store'
    status_shows c2 '^c2 +kube-store +Unhealthy .*damaged.*kubeadm repair member'
    timed "repair of a damaged member" machine c2 kubeadm repair member
    has_write c2 first
    healthy c1
}

# Adds less than 3% of the quota.
write_filler() { jq -n --rawfile data "$work/filler" '{apiVersion: "v1", kind: "ConfigMap", data: {data: $data},
    metadata: {generateName: "filler-", labels: {filler: "true"}}}' | k create -f - > /dev/null; }

# The API server compacts a full store every second, which ends the alarm unless live data keeps it above 95%.
stays_full() {
    while write_filler; do :; done
    sleep 5
    fails_with 'database space exceeded' write_filler
}

quota_of_three_members() {
    local name
    head -c 150000 /dev/urandom | base64 > "$work/filler"
    until_true 120 "live data fills the quota" stays_full
    status_shows c1 '^c1 +kube-store +Unhealthy .*NOSPACE.*kubeadm upgrade apply'
    timed "repair of a member under the alarm" machine c3 kubeadm repair member --force
    for name in c1 c2 c3; do write_config $name 256; done
    for name in c1 c2; do
        fails_with 'on the other control nodes' machine $name kubeadm upgrade apply --config /root/cluster.yaml --force
    done
    quietly machine c3 kubeadm upgrade apply --config /root/cluster.yaml --force
    write c1 raised
    quietly k delete configmap --wait=false --selector filler
    quietly machine c1 kube-store compact
}

changed_address_of_one_of_three() {
    readdress c3 3 13
    status_shows c3 '^c3 +address +Unhealthy .*kubeadm repair address'
    kill_at_each c3 address 'Stopping' 'Starting'
    timed "repair of an address" machine c3 kubeadm repair address
    shows https://10.98.7.13:2380 machine c1 kube-store member list
    has_write c3 first
    until_true 120 "the Node has the new address" shows 10.98.7.13 k get node c3 -o wide
}

cut_off_member_founds_nothing() {
    machine c2 nft 'add table inet cut; add chain inet cut in { type filter hook input priority -10; };
        add rule inet cut in iif != lo tcp dport { 2379, 2380 } drop; add rule inet cut in iif != lo tcp sport { 2379, 2380 } drop'
    status_shows c2 '^c2 +kube-store +Unhealthy .*cut off'
    fails_with 'second cluster' machine c2 kubeadm repair quorum --dry-run
    fails_with 'second cluster' machine c2 kubeadm repair quorum --force
    machine c2 nft delete table inet cut
    healthy c2
}

lost_majority() {
    fails_with 'has quorum' machine c2 kubeadm repair quorum
    write c1 newest
    has_write c2 newest
    machine_off c1
    machine_off c3
    until_true 60 "c2 has no quorum" shows '"hasQuorum": false' machine c2 kube-store status
    machine_power_cycle c2
    until_true 180 "c2 finishes booting without quorum" machine c2 systemctl is-active multi-user.target
    status_shows c2 '^c2 +kube-store +Unhealthy .*no quorum.*kubeadm repair quorum'
    shows 'This would' machine c2 kubeadm repair quorum --dry-run
    kill_at_each c2 quorum 'Stopping' '[kube-store]' 'Waiting for the API server' 'no longer a control node'
    timed "repair of the quorum" machine c2 kubeadm repair quorum
    quietly machine c2 kubeadm repair quorum
    has_write c2 newest
    write c2 alone
    quietly k delete node c1 c3
    healthy c2
    deploy_application
}

former_member_returns() {
    machine_boot c1
    store_log_has c1 'belongs to cluster'
    timed "return of a former member" machine c1 kubeadm repair member --from 10.98.7.2
    equals 2 voters c2
    has_write c1 alone
    quietly machine c1 kubeadm reset --force
    quietly k delete node c1 --ignore-not-found
    machine_off c1
}

truncated_log_of_the_only_member() {
    write c2 last
    machine c2 sh -c 'systemctl stop kube-store; truncate -s 4096 /var/lib/etcd/member/wal/*.wal; systemctl start --no-block kube-store'
    store_log_has c2 'acknowledged writes are missing'
    kill_at_each c2 member 'Stopping' '[kube-store]'
    timed "recovery of the only member" machine c2 kubeadm repair member
    has_write c2 last
}

changed_address_of_the_only_node() {
    readdress c2 2 12
    timed "repair of the only address" machine c2 kubeadm repair address
    write c2 moved
    shows 10.98.7.12:6443 k get configmap -n kube-public cluster-info -o yaml
    quietly machine w1 kubeadm reconnect 10.98.7.12:6443
    healthy c2
    new_pod_works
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

all_control_nodes_move() {
    readdress c1 1 31
    readdress c2 22 32
    fails_with 'kubeadm repair quorum' machine c1 kubeadm repair address &
    fails_with 'kubeadm repair quorum' machine c2 kubeadm repair address
    wait $!
    shows 'kubeadm repair member --from 10.98.7.32' machine c2 kubeadm repair quorum
    quietly machine c1 kubeadm repair member --from 10.98.7.32
    equals 2 voters c1
    has_write c1 moved
    quietly machine w1 kubeadm reconnect 10.98.7.32:6443
    healthy c2
}

status_after_a_restore() {
    quietly machine c2 kubeadm backup /root/backup.tar
    cp "$work/c2/root/backup.tar" "$work/c3/root/"
    machine_off c1
    machine_off c2
    machine_boot c3
    quietly machine c3 kubeadm reset --force --skip-phases remove-etcd-member
    quietly machine c3 kubeadm restore /root/backup.tar
    row c3 '^c1 +kubelet +Un'
    row c3 '^c2 +kubelet +Un.*also affects 9 more components'
    use_admin_of c3
    quietly k delete node c1 c2
    quietly machine w1 kubeadm reconnect 10.98.7.13:6443
    healthy c3
}

run_steps create_cluster emptied_founder second_cluster lost_files_are_named overwritten_log quota_of_three_members \
    changed_address_of_one_of_three cut_off_member_founds_nothing \
    lost_majority former_member_returns truncated_log_of_the_only_member \
    changed_address_of_the_only_node init_resumes_kept_data all_control_nodes_move status_after_a_restore
