#!/usr/bin/env bash
# Three control nodes and two workers, installed from the Debian package: refused joins, DNS after a power loss,
# add-ons, the virtual IP, loss of quorum, key rotation, changes of keys, replacing control nodes, a restore onto a new
# address, and an external etcd.
# Times are printed, not asserted. The failover of the other components is part of tests/system/campaign.
#   ha.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/keys.sh"

install_machines() {
    local name
    machines_with_package c1 c2 c3 w1 w2
    for name in c1 c2 c3 w1 w2; do inventory $name > "$work/$name.before"; done
}

init_cluster() {
    timed "init" machine c1 kubeadm init --control-plane-endpoint $vip --virtual-ip $vip --token $token \
        --upload-certs --certificate-key "$key"
    use_admin_of c1
}

refuse_bad_joins() {
    fails_with 'certificate key does not decrypt' join c2 $vip --control-plane --certificate-key "${key/7/8}"
    fails_with 'name' join_control c2 $vip --node-name c1
    fails_with 'pass --certificate-key' join c2 $vip --control-plane
    shows 'Would run phase etcd-join' join_control c2 $vip --dry-run
    unchanged c2 "refused joins and a dry run changed nothing"
}

join_control_nodes() {
    local name
    for name in c2 c3; do timed "join of $name" join_control $name $vip; done
    healthy c1
}

# dns_endpoints_answer COUNT: asks every ready endpoint of the Service, like a proxy that ignores hints.
dns_endpoints_answer() {
    local addresses address
    mapfile -t addresses < <(k get endpointslices -n kube-system -l kubernetes.io/service-name=kube-dns -o json |
        jq -r '.items[].endpoints[]? | select(.conditions.ready != false) | .addresses[0]')
    equals "$1" echo ${#addresses[@]} || return
    for address in "${addresses[@]}"; do
        shows 'Address: 10.96.0.1' machine c1 busybox nslookup -type=a kubernetes.default.svc.cluster.local "$address" || return
    done
}

dns_survives_power_loss() {
    until_true 60 "three DNS endpoints answer" dns_endpoints_answer 3
    machine_off c3
    until_true 180 "c3 is NotReady" shows NotReady k get node c3
    until_true 10 "its DNS endpoint is unready" dns_endpoints_answer 2
    for _ in {1..20}; do
        dns_endpoints_answer 2
        sleep 0.5
    done
    say "no query failed"
    machine_boot c3
    until_true 120 "its DNS endpoint answers again" dns_endpoints_answer 3
    healthy c3
}

join_workers() {
    local name
    for name in w1 w2; do timed "join of $name" join $name $vip; done
    healthy c1
    equals 3 voters c1
    deploy_application
}

# no_process MACHINE PATTERN PS_OPTION...: pgrep would warn about a pattern of more than 15 characters.
no_process() {
    local names
    names=$(machine "$1" ps -o comm= "${@:3}")
    absent grep -E "$2" <<< "$names"
}

rights_are_minimal() {
    local node=(--as system:node:w1 --as-group system:nodes -n kube-system)
    local dns=(--as keelson:cluster-dns:w1 --as-group keelson:cluster-dns -n kube-system)
    no_process c1 'kube-(store|api|contr|sched)|cluster-dns' -u root
    fails_with Forbidden k "${node[@]}" get pods
    fails_with Forbidden k "${node[@]}" delete endpointslice kube-dns-w2
    fails_with 'its own node' k "${dns[@]}" delete endpointslice kube-dns-w2
    k get -n kube-system endpointslice kube-dns-w1 -o json | sed 's/"name": "w1"$/"name": "w2"/' |
        fails_with 'its own node' k "${dns[@]}" replace --validate=false -f -
    new_pod_works
}

leader_of_controllers() { k get lease -n kube-system kube-controller-manager -o jsonpath='{.spec.holderIdentity}'; }

bad_controllers_stop_at_a_standby() {
    local standby=c2
    [[ $(leader_of_controllers) != c2_* ]] || standby=c3
    jq -n '{apiVersion: "kubeadm.k8s.io/v1beta4", kind: "ClusterConfiguration",
        controllerManager: {extraArgs: [{name: "controllers", value: "*,-deployment"}]}}' > "$work/$standby/root/controllers.json"
    fails_with 'rolled back: a new pod worked before, but not now: no controller has created the pod of a Deployment' \
        machine $standby kubeadm upgrade apply --yes --config /root/controllers.json --health-timeout 40s
    omits -deployment k get configmap -n kube-system kubeadm-config -o yaml
    healthy c1
}

volumes() { find "$work"/w?/var/lib/keelson/local-storage -name private | wc -l; }

addons_are_switched() {
    local ingress=(--as keelson:ingress:w1 --as-group keelson:ingress)
    timed "enabling two add-ons" machine c2 kubeadm addon enable logs dashboard
    no_process c1 'keelson-(metr|ingr|lo|dash)|cloud-contr' -u root
    shows keelson-metrics.conf machine c1 kubeadm certs check-expiration
    quietly outside curl --noproxy '*' -sSf --cacert "$work/c1/etc/kubernetes/pki/dashboard-ca.crt" https://$vip:10443
    until_true 120 "kubectl top works" k top node w1
    fails_with Forbidden k "${ingress[@]}" get secrets
    fails_with 'its own node' k "${ingress[@]}" delete endpointslice -n keelson-ingress w2-ipv4
    quietly k apply -f "$here/claim.yaml"
    until_true 120 "a pod writes to a local volume" equals 1 volumes
    timed "disabling five" machine c3 kubeadm addon disable logs dashboard metrics local-storage ingress
    no_process w1 'keelson-(ingr|lo)' -e
    equals 1 volumes
    quietly k create service clusterip -n kube-system keelson-metrics --tcp 443
    fails_with 'belongs to another installation' machine c1 kubeadm addon enable metrics
    quietly machine c1 kubeadm addon disable metrics
    quietly k delete service -n kube-system keelson-metrics
    quietly machine c1 kubeadm addon enable metrics local-storage ingress
    quietly k delete -f "$here/claim.yaml"
    until_true 120 "the volume is deleted with its claim" equals 0 volumes
}

# address_survives FAULT REPAIR
address_survives() {
    local name holder began
    local answers=(outside curl --noproxy '*' -ksf --max-time 0.5 "https://$vip:6443/readyz")
    for name in c1 c2 c3; do
        if machine $name ip -o address | grep -F " $vip/" > /dev/null; then holder=$name; fi
    done
    began=${EPOCHREALTIME/./}
    "$1" "$holder"
    poll=0.1 until_true 60 "the virtual IP answers after $1 $holder" "${answers[@]}"
    say "back after $(milliseconds_since "$began") ms"
    "$2" "$holder"
    healthy "$holder"
}

virtual_ip_moves() {
    start_load w1
    address_survives machine_freeze machine_thaw
    address_survives machine_disconnect machine_connect
    address_survives machine_off machine_boot
    stop_load
}

quorum_is_lost() {
    start_load w1
    machine_off c1
    machine_off c2
    until_true 60 "writes fail without a quorum" test -s "$work/write-errors"
    fails_with 'nothing was deleted' machine c3 kubeadm reset --force
    machine_boot c1
    machine_boot c2
    until_true 120 "writes succeed again" first_write_after "${EPOCHREALTIME/./}"
    healthy c3
    stop_load
}

secret_is_readable() { equals "$(printf plain-marker | base64)" k "$@" get secret marker -o jsonpath='{.data.value}'; }

key_is_rotated() {
    local file=etc/kubernetes/pki/encryption.yaml old number
    quietly k create secret generic marker --from-literal value=plain-marker
    # The store's own files are compressed, but a backup holds the values as the API server wrote them.
    quietly machine c1 kubeadm backup /root/marker.tar
    quietly grep -a /secrets/default/marker "$work/c1/root/marker.tar"
    absent grep -lE "plain-marker|$(printf plain-marker | base64)" "$work/c1/root/marker.tar"
    old=$(grep 'secret:' "$work/c1/$file")
    timed "key rotation" machine c2 kubeadm encryption rotate
    absent grep -lF -e "$old" "$work"/c?/$file
    machine c3 systemctl restart kube-apiserver
    healthy c3
    for number in 1 2 3; do secret_is_readable --server "https://10.98.7.$number:6443"; done
}

control_node_is_replaced() {
    quietly machine c3 kubeadm reset --force
    unchanged c3 "reset left nothing on c3"
    equals 2 voters c1
    until_true 30 "its Node is deleted" k delete node c3
    # Killed once its learner has been added. The uploaded keys predate the rotation.
    join_control c3 $vip > /dev/null 2>&1 &
    poll=0.05 until_true 60 "c3 is joining" test -e "$work/c3/etc/systemd/system/kube-store.service"
    machine_off c3
    wait
    machine_boot c3
    shows 'Resuming' join_control c3 $vip
    healthy c3
    equals 3 voters c1
    secret_is_readable --server https://10.98.7.3:6443
    fails_with 'is running' machine c1 kubeadm remove-control-node c3
    machine_off c3
    quietly machine c1 kubeadm remove-control-node c3
    equals 2 voters c1
}

# The components' pods come and go with their nodes.
objects() {
    k get deployments,pods,services,secrets,configmaps -A -l 'tier!=control-plane,k8s-app notin (kube-proxy,kube-dns)' \
        -o jsonpath='{.items[*].metadata.uid}'
}

cluster_is_restored() {
    local before running
    until_true 30 "the API answers" objects
    before=$(objects) running=$(containers w1)
    quietly machine c1 kubeadm backup /root/backup.tar
    machine_off c1
    machine_off c2
    new_machine_with_package c4 9
    inventory c4 > "$work/c4.before"
    cp "$work/c1/root/backup.tar" "$work/c4/root/"
    head -c 100000 "$work/c1/root/backup.tar" > "$work/c4/root/damaged.tar"
    fails_with 'is damaged' machine c4 kubeadm restore /root/damaged.tar
    unchanged c4 "a damaged backup changed nothing"
    timed "restore" machine c4 kubeadm restore /root/backup.tar
    until_true 60 "every object is back, for the old admin.conf" equals "$before" objects
    no_write_is_lost
    secret_is_readable
    quietly k delete node c1 c2 c3
    until_true 120 "w1 has found the new control node" grep -F 10.98.7.9 "$work/w1/etc/kubernetes/api-servers"
    quietly machine w2 kubeadm reconnect 10.98.7.9:6443
    healthy c4
    equals "$running" containers w1
    new_pod_works
}

failed_join_is_undone() {
    prepare_rejoin w2 c4
    mkdir -p "$work/w2/root/patches"
    echo '[{op: add, path: /spec/containers/0/command/-, value: --no-such-flag}]' > "$work/w2/root/patches/etcd+json.yaml"
    echo '{apiVersion: kubeadm.k8s.io/v1beta4, kind: JoinConfiguration, timeouts: {etcdAPICall: 10s}}' > "$work/w2/root/join.yaml"
    fails_with 'did not catch up' join_control w2 $vip --patches /root/patches --config /root/join.yaml
    unchanged w2 "a join whose store member does not start left nothing"
    healthy c4
}

external_etcd_is_used() {
    local name
    for name in w1 c4; do quietly machine $name kubeadm reset --force; done
    quietly machine w1 systemd-run --service-type=notify kube-store --data-dir /root/etcd \
        --listen-client-urls http://10.98.7.4:2379 --advertise-client-urls http://10.98.7.4:2379
    for name in c4 w2; do
        (umask 077; echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}' > "$work/$name/etc/audit policy")
    done
    cp "$here/external.yaml" "$work/c4/root/"
    quietly machine c4 kubeadm init --config /root/external.yaml --token $token --upload-certs --certificate-key "$key"
    use_admin_of c4
    k get configmap -n kube-public cluster-info -o jsonpath='{.data.kubeconfig}' > "$work/w2/root/cluster.conf"
    quietly machine w2 kubeadm join --discovery-file /root/cluster.conf --token $token --control-plane --certificate-key "$key"
    healthy w2
    absent machine w2 pidof kube-store kube-proxy
    test -s "$work/w2/var/log/api audit/audit.log"
}

run_steps install_machines init_cluster refuse_bad_joins join_control_nodes dns_survives_power_loss join_workers \
    rights_are_minimal bad_controllers_stop_at_a_standby \
    addons_are_switched virtual_ip_moves quorum_is_lost key_is_rotated secrets_survive_every_rollback \
    control_node_is_replaced cluster_is_restored failed_join_is_undone external_etcd_is_used
