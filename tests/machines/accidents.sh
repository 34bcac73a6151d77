#!/usr/bin/env bash
# Two machines with systemd, and accidents that kubeadm must report and repair: overlapping ranges, a NAT interface,
# a taken port, a full disk, an exceeded quota, a stopped store, a changed address, expired certificates, a dead node.
#   accidents.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
repo=$here/../..
bin=${1:-${CARGO_TARGET_DIR:-$repo/target}/release}
state=${KEELSON_MACHINES:-/var/lib/keelson/machines}
base=$state/base work=$state/accidents programs=$state/accidents-programs poll=1
# shellcheck source=tests/machines/machine.sh
. "$here/machine.sh"
# shellcheck source=tests/machines/assert.sh
. "$here/assert.sh"
# shellcheck source=/dev/null
. "$here/steps.sh"

finish() {
    local code=$?
    [ $code = 0 ] || { show_machines; machine one kubeadm status || true; }
    machines_down
    rm -rf "$programs"
    exit $code
}

healthy() { until_true 180 "the cluster is healthy" machine one kubeadm status; }

# row NAME PATTERN: kubeadm status fails on that machine, and prints a matching row.
row() {
    local output
    ! output=$(machine "$1" kubeadm status 2>&1) || { echo "$output" >&2; return 1; }
    ! grep -F 'Status {' <<< "$output" >&2 || return 1
    grep -E "$2" <<< "$output" || { echo "$output" >&2; return 1; }
}

status_shows() {
    until_true 60 "kubeadm status on $1 shows: $2" row "$@"
    row "$@"
}

write_config() {
    cat > "$work/one/root/cluster.yaml" <<YAML
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd: {local: {extraArgs: [{name: quota-backend-bytes, value: "$(($1 << 20))"}]}}
YAML
}

overlapping_ranges_are_refused() {
    fails_with '[ERROR PodSubnet]' machine one kubeadm init --pod-network-cidr 10.98.6.0/23 --service-cidr 172.20.0.0/16
    fails_with '[ERROR ServiceSubnet]' machine one kubeadm init --service-cidr 10.98.0.0/16
    say "overlapping ranges are refused"
}

cluster_comes_up() {
    machine one sh -c 'mkdir /var/lib/etcd && mount -t tmpfs -o size=512m,mode=700 store /var/lib/etcd'
    write_config 16
    shows 'kubeadm status' machine one kubeadm init --config /root/cluster.yaml --addons ingress
    cp "$work/one/etc/kubernetes/admin.conf" "$work/admin.conf"
    test -d "$work/one/etc/kubernetes/manifests"
    read -ra join <<< "$(machine one kubeadm token create --print-join-command)"
    healthy
}

address_of_two() { k get node two -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'; }

worker_with_nat_and_a_web_server_joins() {
    machine two sh -ec 'ip link add nat type veth peer name nat-peer; ip link set nat up; ip link set nat-peer up
        ip address add 10.244.2.15/24 dev nat'
    fails_with '[ERROR PodSubnet]' machine two "${join[@]}"
    machine two sh -ec 'ip address flush nat; ip address add 10.0.2.15/24 dev nat; ip route replace default via 10.0.2.2
        systemd-run --quiet --unit web systemd-socket-activate --listen 80 --accept true'
    shows 'port 80 is in use' machine two "${join[@]}"
    equals 10.98.7.2 address_of_two
    status_shows one '^two +keelson-ingress +Unhealthy .*port'
    machine two systemctl stop web
    healthy
    machine two kubeadm status
    machine two kubeadm certs check-expiration | tee "$work/expiration"
    grep -q '^kubelet.conf' "$work/expiration" && ! grep MISSING "$work/expiration"
}

full_disk_shows() {
    fails_with 'No space left' machine one dd if=/dev/zero of=/var/lib/etcd/filler bs=1M
    status_shows one '^one +kube-store +Unhealthy .*disk is full'
    machine one rm /var/lib/etcd/filler
    healthy
}

quota_is_raised_under_the_alarm() {
    local number
    head -c 675000 /dev/urandom | base64 > "$work/large"
    for number in $(seq 40); do k create configmap "large-$number" --from-file "$work/large" > /dev/null || break; done
    status_shows one '^one +kube-store +Unhealthy .*NOSPACE.*kube-store compact'
    write_config 256
    machine one kubeadm upgrade apply --config /root/cluster.yaml --force
    k create configmap after --from-file "$work/large"
    healthy
    shows 'kubeadm upgrade node' machine one kubeadm status
    machine one kubeadm upgrade plan | grep -E '^two .* old$'
    machine two kubeadm upgrade node
    until_true 60 "no node has old settings" equals true,true settings_are_current
}

settings_are_current() { machine one kubeadm status -o json | jq -r '[.[].settingsAreCurrent] | join(",")'; }

status_and_bundle_work_without_the_api() {
    machine one systemctl stop kube-store
    status_shows one '^one +kube-apiserver +Unhealthy .*kube-store'
    status_shows two '^one +kube-apiserver +Unhealthy'
    machine one kubeadm diagnose /root/bundle.tar.gz
    tar -xzOf "$work/one/root/bundle.tar.gz" > "$work/bundle"
    shows 'table ip kube-proxy' tar -xzOf "$work/one/root/bundle.tar.gz" keelson-one/host/nftables.txt
    shows 'fix kube-store first' tar -xzOf "$work/one/root/bundle.tar.gz" keelson-one/status.txt
    ! grep -e 'PRIVATE KEY' -e 'not collected' -e "${join[4]#*.}" "$work/bundle" || return 1
    machine one systemctl start kube-store
    healthy
}

worker_changes_its_address() {
    machine two sh -ec 'sed -i s/10.98.7.2/10.98.7.12/ /etc/systemd/network/10-host0.network; networkctl reload'
    status_shows two '^two +address +Unhealthy .*kubeadm repair address'
    status_shows one '^two +kubelet +Un'
    shows 'Would move' machine two kubeadm repair address --dry-run
    machine two kubeadm repair address
    equals 10.98.7.12 address_of_two
    healthy
}

# expired_kubeconfig USER GROUP
expired_kubeconfig() { machine one kubeadm kubeconfig user --client-name "$1" --org "$2" --validity-period 1s; }

# expire_kubelet NAME
expire_kubelet() {
    expired_kubeconfig "system:node:$1" system:nodes > "$work/expired.conf"
    machine "$1" systemctl stop kubelet keelson-agent
    sed -n 's/.*client-\(certificate\|key\)-data: //p' "$work/expired.conf" | base64 -d |
        machine "$1" sh -c 'cat > /var/lib/kubelet/pki/kubelet-client-current.pem'
    until_true 10 "the kubelet's certificate on $1 has expired" shows '<invalid>' machine "$1" kubeadm certs check-expiration
}

expired_nodes_return() {
    expire_kubelet one
    machine one systemctl start --no-block kubelet keelson-agent
    healthy

    expired_kubeconfig kubernetes-admin kubeadm:cluster-admins > "$work/one/etc/kubernetes/admin.conf.new"
    expire_kubelet one
    mv "$work/one/etc/kubernetes/admin.conf"{.new,}
    machine one kubeadm repair certificates
    healthy

    expired_kubeconfig keelson:kube-proxy:two keelson:kube-proxy > "$work/two/etc/kubernetes/kube-proxy.conf"
    expire_kubelet two
    machine two systemctl start --no-block kubelet keelson-agent
    status_shows two '^two +certificates +Unhealthy .*kubeadm repair certificates'
    fails_with 'kubeadm token create' machine two kubeadm repair certificates
    fails_with 'nothing was changed' machine two kubeadm repair certificates --token abcdef.0123456789abcdef
    machine two kubeadm repair certificates --token "${join[4]}"
    shows 'are valid' machine two kubeadm repair certificates
    healthy
}

dead_node_shows_at_once() {
    machine_off two
    row one '^two +kubelet +Un'
}

trap finish EXIT
"$here/base.sh" "$base"
collect_programs
ln "$bin/keelson-ingress" "$programs/" 2> /dev/null || cp "$bin/keelson-ingress" "$programs/"
machines_up
machine_create one 1
machine_create two 2
machine_boot one
machine_boot two

overlapping_ranges_are_refused
cluster_comes_up
worker_with_nat_and_a_web_server_joins
full_disk_shows
quota_is_raised_under_the_alarm
status_and_bundle_work_without_the_api
worker_changes_its_address
expired_nodes_return
dead_node_shows_at_once
say "accidents: passed"
