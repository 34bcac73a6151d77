#!/usr/bin/env bash
# A cluster made by an earlier release: a failed upgrade rolls back; a good one, and growing to three control nodes,
# restart no container. The upgraded cluster passes the isolation tests and benchmarks, for which OpenSearch is installed as in
# tests/bench/tenants.sh, and Spark runs with its admin.conf.
# Then certificates that last minutes are renewed under load, and backups are pruned.
# Last, a new cluster and restores of the old and the upgraded one must have the upgraded cluster's objects.
#   upgrade.sh OLD_BIN_DIR [BIN_DIR]      new programs, bench and false-worker from BIN_DIR (default target/release)
old=${1:?usage: upgrade.sh OLD_BIN_DIR [BIN_DIR]}
bin=${2:-}
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/isolation.sh"
first=10.98.7.1 kubelet_certificate=/var/lib/kubelet/pki/kubelet-client-current.pem
pki=$work/u1/etc/kubernetes/pki
kubelet_client=$pki/apiserver-kubelet-client.crt

# 0.1.0 had no agents and no optional add-ons.
is_from_first_release() { ! "$old/kubeadm" addon --help > /dev/null 2>&1; }
# 0.3.0 brought the repairs, and replaced the weak certificates.
has_weak_certificates() { ! "$old/kubeadm" repair --help > /dev/null 2>&1; }

dashboard_is_signed_by() { openssl verify -CAfile "$pki/$1.crt" "$pki/keelson-dashboard.crt"; }

make_old_cluster() {
    local name
    prepare all
    add_programs "$old" "$programs/old"
    for name in keelson-{metrics,local-storage,ingress,dashboard} cloud-controller-manager; do
        is_from_first_release || cp "$old/$name" "$programs/old/"
    done
    new_machine_with_pause u1 1
    new_machine_with_pause worker 4
    cp "$here/init.yaml" "$work/u1/root/"
    cp "$here/join.yaml" "$work/worker/root/"
    kubeadm_path=/usr/local/bin/old/kubeadm form_cluster u1 --config /root/init.yaml
    quietly machine worker /usr/local/bin/old/kubeadm join --config /root/join.yaml
    if ! is_from_first_release; then
        quietly machine u1 /usr/local/bin/old/kubeadm addon enable dashboard
        if has_weak_certificates; then name=ca; else name=dashboard-ca; fi
        until_true 60 "the old dashboard has its certificate" dashboard_is_signed_by $name
        cp "$pki/keelson-dashboard.key" "$work/old-dashboard.key"
        cp "$work/worker/etc/kubernetes/kube-proxy.conf" "$work/old-kube-proxy.conf"
    fi
    quietly k taint nodes u1 node-role.kubernetes.io/control-plane-
    quietly k create secret generic early --from-literal value=abc
    deploy_application
    all_containers > "$work/containers"
    openssl x509 -in "$kubelet_client" -noout -pubkey > "$work/old-kubelet-client.pub"
    admin_public_key > "$work/old-admin.pub"
    is_from_first_release || until_true 180 "the old cluster is healthy" machine u1 /usr/local/bin/old/kubeadm status
    is_from_first_release || quietly machine u1 /usr/local/bin/old/kubeadm backup /root/old.tar
}

admin_key() { sed -n 's/.*client-key-data: //p' "$work/u1/etc/kubernetes/admin.conf" | base64 -d; }
admin_public_key() { admin_key | openssl pkey -pubout; }
all_containers() { containers u1 && containers worker; }
units() { cat "$work"/u1/etc/systemd/system/{k,cluster}*.service; }

failed_upgrade_rolls_back() {
    local before
    before=$(units)
    install_deb u1
    # The last unit to restart is broken, so that every other one has to be rolled back.
    machine u1 cp --remove-destination /bin/false /usr/lib/keelson/bin/cluster-dns
    fails_with 'rolled back: cluster-dns is not healthy' machine u1 kubeadm upgrade apply --yes --health-timeout 40s
    equals "$before" units
    no_container_restarted
    new_pod_works
}

running_addons() {
    machine u1 kubeadm addon list -o json | jq -r '[.[] | select(.enabled and all(.nodes[]; . == "Running")).name] | join(" ")'
}

# is_short_lived NAME: the worker's kubeconfig has a valid certificate that ends within 25 hours.
is_short_lived() {
    sed -n 's/.*client-certificate-data: //p' "$work/worker/etc/kubernetes/$1.conf" | base64 -d > "$work/addon.crt"
    openssl x509 -in "$work/addon.crt" -checkend 0 && ! openssl x509 -in "$work/addon.crt" -checkend $((25 * 3600))
}

# What the worker's pod network can read of a pod on another node.
foreign_pod_as_worker() {
    outside kubectl --kubeconfig "$work/worker/etc/kubernetes/network.conf" --server "https://$first:6443" get pods -o json |
        grep -o 'visible\|hidden' | sort -u
}

old_weaknesses_are_repaired() {
    local id name names=(kube-proxy cluster-dns network)
    id=$({ machine u1 kubeadm status -o json || true; } | jq -er .u1.store.clusterId)
    equals "$id" cat "$pki/store/cluster-id"
    equals subject=CN=kube-apiserver-kubelet-client openssl x509 -in "$kubelet_client" -noout -subject -nameopt RFC2253
    ! has_weak_certificates ||
        fails_with differ cmp "$work/old-kubelet-client.pub" <(openssl x509 -in "$kubelet_client" -noout -pubkey)
    is_from_first_release || names+=(keelson-ingress keelson-local-storage cloud-controller-manager)
    for name in "${names[@]}"; do quietly is_short_lived "$name"; done
    say "the cluster ID is recorded, the kubelet client has a new key and no group, and add-on certificates are short"
    quietly k run private --image none --env PASSWORD=hidden --labels app=visible --overrides '{"spec": {"nodeName": "spare"}}'
    equals visible foreign_pod_as_worker
    quietly k delete pod private --force
    ! is_from_first_release || return 0
    quietly dashboard_is_signed_by dashboard-ca
    has_weak_certificates || return 0
    fails_with differ cmp "$work/old-dashboard.key" "$pki/keelson-dashboard.key"
    # As if no control node had signed during the worker's upgrade.
    cp "$work/old-kube-proxy.conf" "$work/worker/etc/kubernetes/kube-proxy.conf"
    machine worker systemctl restart keelson-agent
    until_true 120 "the agent replaces a long-lived certificate" is_short_lived kube-proxy
}

stored_version() { k get -n kube-system configmap kubeadm-config -o yaml | grep -o 'kubernetesVersion: .*'; }

nodes_are_upgraded() {
    local before
    before=$(stored_version)
    install_deb u1
    install_tarball worker
    ! is_from_first_release || fails_with 'on the control node first' machine worker kubeadm upgrade node
    shows 'Units to restart on u1: kube-store' machine u1 kubeadm upgrade plan
    timed "upgrade apply" machine u1 kubeadm upgrade apply v1.36.0 --yes
    ! is_from_first_release || quietly k --as system:node:worker --as-group system:nodes get endpointslices
    equals "$before" stored_version
    timed "upgrade node" machine worker kubeadm upgrade node
    healthy u1
    until_true 60 "the stored version follows the last node" equals 'kubernetesVersion: v1.37.0' stored_version
    until_true 60 "kubelets have lost the add-ons' rights" \
        fails_with Forbidden k --as system:node:worker --as-group system:nodes get endpointslices
    if is_from_first_release; then
        equals "" k get storageclasses,ingressclasses -o name
    else
        until_true 60 "the add-ons run" equals "metrics local-storage load-balancer ingress dashboard" running_addons
        warns_about_annotations $first
    fi
}

upgraded_cluster_works() {
    old_weaknesses_are_repaired
    quietly machine u1 kubeadm addon enable metrics local-storage
    shows node-monitor-grace-period=20s units
    equals "17 17" k get nodes -o jsonpath='{.items[*].status.capacity.pods}'
    no_container_restarted
    # exec goes through the new kubelet client certificate.
    new_pod_works
    our_objects > "$work/objects"
    quietly machine u1 kubeadm backup /root/upgraded.tar
}

java_clients_work() {
    local import=(nsenter --target "$(machine_leader worker)" --mount --pid --root --wd ctr -n k8s.io images import -)
    equals "$(< "$work/old-admin.pub")" admin_public_key
    outside "$here/../java/check.sh" worker "${import[*]}" "$work/u1/etc/kubernetes/admin.conf"
}

# Without what differs between any two clusters.
our_objects() {
    k get -A -o json "$(printf %s, {cluster,}role{s,bindings} validatingadmissionpolic{ies,ybindings} \
        {storage,ingress}classes apiservices validatingwebhookconfigurations services)namespaces" | jq -S '[.items[]
        | select(.metadata | .labels["keelson.io/addon"] or (.name | test("^(keelson|kubeadm|kube-dns)")))
        | .metadata |= {name, namespace, labels} | (.rules, .subjects | arrays) |= sort
        | walk(if type == "object" then del(.status, .caBundle, .clusterIP, .clusterIPs, .nodePort, .healthCheckNodePort) else . end)]'
}
has_upgraded_objects() { our_objects | diff "$work/objects" -; }

objects_are_the_same_on_every_path() {
    local name
    ! is_from_first_release || return 0
    cp "$work"/u1/root/{old.tar,upgraded.tar,init.yaml} "$programs/"
    for name in "$work"/*.pid; do machine_off "$(basename "$name" .pid)"; done
    new_machine_with_package fresh 6
    # The first worker brings the policy that confines its DNS server.
    new_machine_with_package joiner 7
    join_address=10.98.7.6 form_cluster 'fresh joiner' --config $shared/init.yaml --addons default,dashboard
    machine_off joiner
    until_true 120 "a new cluster has the upgraded one's objects" has_upgraded_objects
    for name in old upgraded; do
        quietly machine fresh kubeadm reset --force
        quietly machine fresh kubeadm restore $shared/$name.tar
        use_admin_of fresh
        quietly k delete node u1 worker
        until_true 120 "so has a restore of the $name cluster" has_upgraded_objects
    done
}

cluster_grows() {
    local number
    upload_keys u1
    for number in 2 3; do
        new_machine_with_package u$number $number
        timed "join of u$number" join_control u$number $first
    done
    healthy u3
    is_from_first_release || warns_about_annotations 10.98.7.3
    equals 3 voters u1
    quietly machine u3 kubeadm encryption rotate
    equals YWJj k get secret early -o jsonpath='{.data.value}'
    no_container_restarted
}

processes() { for name in u1 u2 u3 worker late; do machine "$name" pgrep 'kube(let|-api|-contr|-sched|-proxy)|cluster-dns' || return; done; }
expired() { fails_with 'will expire' openssl x509 -in "$1" -checkend 0; }
scheduled_backups() { find "$work/u1/var/backups/keelson" -name '*_scheduled.tar' | wc -l; }

certificates_renew_under_load() {
    local name before
    {
        k get configmap -n kube-system kubeadm-config -o jsonpath='{.data.ClusterConfiguration}' |
            sed 's/^\( *\)- name: node-monitor-grace-period/\1- {name: cluster-signing-duration, value: 2m}\n&/'
        printf '%s\n' 'certificateValidityPeriod: 2m' --- 'apiVersion: kubeadm.keelson.io/v1alpha1' \
            'kind: KeelsonConfiguration' 'backup: {interval: 30s, keep: 2}'
    } > "$work/u1/root/short.yaml"
    quietly machine u1 kubeadm upgrade apply --yes --config /root/short.yaml
    for name in u2 u3 worker; do quietly machine $name kubeadm upgrade node; done
    machine u1 kubeadm kubeconfig user --client-name test --org kubeadm:cluster-admins --validity-period 1h > "$work/admin.conf"
    new_machine_with_package late 5
    quietly join late $first
    healthy u1
    machine late cat $kubelet_certificate > "$work/first-kubelet.crt"
    before=$(processes)
    start_load worker
    rm "$work"/worker/etc/kubernetes/{kube-proxy,cluster-dns,network,keelson-local-storage}.conf
    for name in u1 u2 u3; do quietly machine $name kubeadm certs renew all; done
    cp "$work/u3/etc/kubernetes/pki/apiserver.crt" "$work/first.crt"
    until_true 180 "the first short-lived certificates have expired" expired "$work/first.crt"
    expired "$work/first-kubelet.crt"
    machine late cat $kubelet_certificate | openssl x509 -checkend 0
    new_pod_works
    healthy u2
    quietly k top node worker
    stop_load
    equals "" cat "$work/write-errors"
    equals "$before" processes
    until_true 10 "two scheduled backups are kept" equals 2 scheduled_backups
}

run_steps make_old_cluster failed_upgrade_rolls_back nodes_are_upgraded upgraded_cluster_works java_clients_work \
    rights_match_the_manual false_worker_harms_nobody full_ports_answer tenant_gets_only_its_share \
    cluster_grows certificates_renew_under_load objects_are_the_same_on_every_path
