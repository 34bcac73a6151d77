#!/usr/bin/env bash
# Two machines with systemd, and accidents that kubeadm must report and repair: overlapping ranges, a NAT interface,
# a taken port, a full disk, an exceeded quota, a stopped store, a changed address, a deleted Node, expired and damaged
# certificates, lost units, a frozen agent, a dead node, and a control node with an external etcd.
#   accidents.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/operator.sh"
# Links on the disk take no memory.
programs=$work.programs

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

missing_default_route_is_reported() {
    machine one ip route delete default
    shows 'no route to the Service range' machine one kubeadm init --dry-run --node-ip 10.98.7.1
    machine one ip route add default via 10.98.7.254
}

cluster_comes_up() {
    machine one sh -c 'mkdir /var/lib/etcd && mount -t tmpfs -o size=512m,mode=700 store /var/lib/etcd'
    write_config 16
    shows 'kubeadm status' machine one kubeadm init --config /root/cluster.yaml --addons ingress
    use_admin_of one
    test -d "$work/one/etc/kubernetes/manifests"
    machine one test -x /opt/cni/bin/bridge
    shows KubeDNS k cluster-info
    healthy one
}

address_of_two() { k get node two -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'; }

worker_with_nat_and_a_web_server_joins() {
    local join
    read -ra join <<< "$(machine one kubeadm token create --print-join-command)"
    machine two sh -ec 'ip link add nat type veth peer name nat-peer; ip link set nat up; ip link set nat-peer up
        ip address add 10.244.2.15/24 dev nat'
    fails_with '[ERROR PodSubnet]' machine two "${join[@]}"
    machine two sh -ec 'ip address flush nat; ip address add 10.0.2.15/24 dev nat; ip route replace default via 10.0.2.2
        systemd-run --quiet --unit web systemd-socket-activate --listen 80 --accept true'
    shows 'port 80 is in use' machine two "${join[@]}"
    equals 10.98.7.2 address_of_two
    healthy one
    quietly k create ingress first --rule 'first.test/=absent:80'
    status_shows one '^two +keelson-ingress +Unhealthy .*port'
    machine two systemctl stop web
    healthy one
    quietly k delete ingress first
    machine two kubeadm status
    machine two kubeadm certs check-expiration | tee "$work/expiration"
    grep -q '^kubelet.conf' "$work/expiration"
    absent grep MISSING "$work/expiration"
}

full_disk_shows() {
    fails_with 'No space left' machine one dd if=/dev/zero of=/var/lib/etcd/filler bs=1M
    status_shows one '^one +kube-store +Unhealthy .*disk is full'
    machine one rm /var/lib/etcd/filler
    healthy one
}

damaged_member_on_a_full_disk() {
    k create configmap before-the-damage
    machine one sh -c 'systemctl stop kube-store; truncate -s 4096 /var/lib/etcd/member/wal/*.wal'
    fails_with 'No space left' machine one dd if=/dev/zero of=/var/lib/etcd/filler bs=1M
    machine one systemctl start --no-block kube-store
    status_shows one '^one +kube-store +Unhealthy'
    machine one kubeadm diagnose /root/full.tar.gz
    fails_with 'No space left' machine one kubeadm repair member
    machine one rm /var/lib/etcd/filler
    machine one kubeadm repair member
    k get configmap before-the-damage
    healthy one
}

# fill_store NAMESPACE
fill_store() {
    local number
    k create namespace "$1"
    head -c 675000 /dev/urandom | base64 > "$work/large"
    for number in $(seq 40); do k -n "$1" create configmap "large-$number" --from-file "$work/large" > /dev/null || break; done
    status_shows one '^one +kube-store +Unhealthy .*NOSPACE.*kube-store compact.*kubeadm upgrade apply'
}

compaction_ends_the_alarm() {
    fill_store first
    k -n first delete configmaps --all --wait=false > /dev/null
    machine one kube-store compact
    healthy one
}

quota_is_raised_under_the_alarm() {
    fill_store second
    write_config 256
    machine one kubeadm upgrade apply --config /root/cluster.yaml --force
    k create configmap after --from-file "$work/large"
    healthy one
    shows 'kubeadm upgrade node' machine one kubeadm status
    machine one kubeadm upgrade plan | grep -E '^two .* old$'
    machine two kubeadm upgrade node
    until_true 60 "no node has old settings" equals true,true settings_are_current
}

settings_are_current() { machine one kubeadm status -o json | jq -r '[.[].settingsAreCurrent] | join(",")'; }

status_and_bundle_work_without_the_api() {
    local token
    token=$(machine one kubeadm token create)
    machine one systemctl stop kube-store
    status_shows one '^one +kube-apiserver +Unhealthy .*kube-store'
    status_shows two '^one +kube-apiserver +Unhealthy'
    machine one kubeadm diagnose /root/bundle.tar.gz
    tar -xzOf "$work/one/root/bundle.tar.gz" > "$work/bundle"
    shows 'table ip kube-proxy' tar -xzOf "$work/one/root/bundle.tar.gz" keelson-one/host/nftables.txt
    shows 'fix kube-store first' tar -xzOf "$work/one/root/bundle.tar.gz" keelson-one/status.txt
    absent grep -e 'PRIVATE KEY' -e 'not collected' -e "${token#*.}" "$work/bundle"
    machine one systemctl start kube-store
    healthy one
}

worker_changes_its_address() {
    machine two sh -ec 'sed -i s/10.98.7.2/10.98.7.12/ /etc/systemd/network/10-host0.network; networkctl reload'
    status_shows two '^two +address +Unhealthy .*kubeadm repair address'
    status_shows one '^two +kubelet +Un'
    shows 'move this node from' machine two kubeadm repair address --dry-run
    kill_at two 'Kept the old files' kubeadm repair address
    machine two kubeadm repair address
    equals 10.98.7.12 address_of_two
    healthy one
}

pod_range_of() { k get node "$1" -o jsonpath='{.spec.podCIDR}'; }

# serves_from POD RANGE: the pod has an address in the range, and the other node reaches it.
serves_from() {
    local address
    address=$(k get pod "$1" -o jsonpath='{.status.podIP}')
    [ "${address%.*}" = "${2%.*}" ] && shows "Hello from $1" machine one busybox timeout 5 busybox wget -qO- "http://$address"
}

deleted_node_returns_with_another_range() {
    local old new
    old=$(pod_range_of two)
    k run old --image keelson.local/web:1
    until_true 180 "a pod serves from $old" serves_from old "$old"
    k delete node two
    k create -f - <<< "{apiVersion: v1, kind: Node, metadata: {name: other}, spec: {podCIDR: $old}}"
    machine two systemctl restart kubelet
    until_true 120 "the Node is back with a range" shows / pod_range_of two
    new=$(pod_range_of two)
    [ "$new" != "$old" ]
    k run new --image keelson.local/web:1
    until_true 180 "a new pod serves from $new" serves_from new "$new"
    until_true 180 "the old pod serves from $new" serves_from old "$new"
    k delete node other
    k delete pod old new --grace-period=1
    healthy one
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
    local token
    expire_kubelet one
    machine one systemctl start --no-block kubelet keelson-agent
    healthy one

    expired_kubeconfig kubernetes-admin kubeadm:cluster-admins > "$work/one/etc/kubernetes/admin.conf.new"
    expire_kubelet one
    mv "$work/one/etc/kubernetes/admin.conf"{.new,}
    kill_at one 'Kept the old files' kubeadm repair certificates
    machine one kubeadm repair certificates
    healthy one

    expired_kubeconfig keelson:kube-proxy:two keelson:kube-proxy > "$work/two/etc/kubernetes/kube-proxy.conf"
    expire_kubelet two
    machine two systemctl start --no-block kubelet keelson-agent
    status_shows two '^two +certificates +Unhealthy .*kubeadm repair certificates'
    fails_with 'kubeadm token create' machine two kubeadm repair certificates
    fails_with 'nothing was changed' machine two kubeadm repair certificates --token abcdef.0123456789abcdef
    token=$(machine one kubeadm token create)
    kill_at two 'TLS Bootstrap' kubeadm repair certificates --token "$token"
    machine two kubeadm repair certificates --token "$token"
    shows 'are valid' machine two kubeadm repair certificates
    healthy one
}

damaged_credentials_are_replaced() {
    machine one sh -ec 'cd /etc/kubernetes; : > pki/etcd/server.key; rm admin.conf; head -c 99 /dev/urandom > scheduler.conf
        systemctl restart --no-block kube-store kube-scheduler'
    status_shows one '^one +certificates +Unhealthy .*damaged.*kubeadm repair certificates'
    machine one kubeadm repair certificates
    use_admin_of one
    machine two truncate -s 0 /etc/kubernetes/network.conf
    status_shows one '^two +certificates +Unhealthy .*network.conf'
    machine two kubeadm repair certificates
    healthy one

    # What a power cut leaves between the two renames of a renewal.
    machine one sh -ec 'cd /etc/kubernetes/pki; cp apiserver.crt /root; kubeadm certs renew apiserver; cp /root/apiserver.crt .
        systemctl restart --no-block kube-apiserver keelson-agent'
    healthy one
}

lost_units_are_rewritten() {
    machine one sh -ec 'cd /etc/systemd/system; systemctl stop kube-apiserver; rm kube-apiserver.service; systemctl daemon-reload'
    status_shows one '^one +kube-apiserver +Unhealthy .*unit file.*kubeadm repair address --address 10.98.7.1'
    machine one kubeadm repair address --address 10.98.7.1
    machine two truncate -s 0 /etc/systemd/system/kube-proxy.service
    status_shows one '^two +kube-proxy +Unhealthy .*unit file.*kubeadm upgrade node'
    machine two kubeadm upgrade node
    healthy one
}

frozen_agent_shows() {
    machine two systemctl kill --kill-whom main --signal STOP keelson-agent
    status_shows two '^two +keelson-agent +Unhealthy .*signal'
    poll=10 status_shows one '^two +keelson-agent +Unknown'
    machine two systemctl kill --kill-whom main --signal CONT keelson-agent
    healthy one
}

dead_node_shows_at_once() {
    machine_off two
    row one '^two +kubelet +Un'
}

external_etcd_is_reported_and_survives_a_move() {
    local url=http://10.98.7.12:2379
    machine_boot two
    machine two kubeadm reset --force > /dev/null
    machine one kubeadm reset --force > /dev/null
    machine two systemd-run --quiet --unit etcd --service-type notify kube-store --data-dir /root/etcd \
        --listen-client-urls $url --advertise-client-urls $url
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, etcd: {external: {endpoints: ['$url']}}}" \
        > "$work/one/root/cluster.yaml"
    machine one kubeadm init --config /root/cluster.yaml --addons none > /dev/null
    fails_with 'external etcd' machine one kubeadm repair member
    fails_with 'external etcd' machine one kubeadm repair quorum
    machine one sh -ec 'sed -i s,10.98.7.1/,10.98.7.11/, /etc/systemd/network/10-host0.network; networkctl reload'
    status_shows one '^one +address +Unhealthy .*kubeadm repair address'
    machine one kubeadm repair address
    healthy one
    machine two systemctl stop etcd
    status_shows one '^one +etcd:.* +Unhealthy .*repair the external etcd'
}

create_machines() {
    machines_with_programs 'one two' keelson-{local-storage,ingress}
    import_image two pause
}

run_steps create_machines overlapping_ranges_are_refused missing_default_route_is_reported cluster_comes_up \
    worker_with_nat_and_a_web_server_joins full_disk_shows damaged_member_on_a_full_disk compaction_ends_the_alarm \
    quota_is_raised_under_the_alarm status_and_bundle_work_without_the_api worker_changes_its_address deleted_node_returns_with_another_range \
    expired_nodes_return damaged_credentials_are_replaced lost_units_are_rewritten frozen_agent_shows \
    dead_node_shows_at_once external_etcd_is_reported_and_survives_a_move
