#!/usr/bin/env bash
# Breaks the network of a dual-stack cluster of two machines. Within a minute, each fault must heal, or show in
# kubeadm status with its cause.
#   status.sh [BIN_DIR]      default target/release
. "$(dirname "$(realpath "$0")")/operator.sh"
endpoint=10.98.7.100

reports() { until_true 60 "the status shows: $1" row one "$1"; }
all_pass() {
    until_true "${1:-60}" "all checks pass" \
        shows 'cni 2/2, bridge 2/2, pods 2/2, dns 2/2, service 2/2, endpoint 1/1, ingress 2/2' machine one kubeadm status
}
pods_work() { until_true 60 "a pod reaches the other node by name" equals "Hello from on-one" k exec on-two -- fetch on-one; }
metrics() { outside curl --noproxy '*' --silent http://10.98.7.2:10269/metrics; }
as_super_admin() { outside kubectl --kubeconfig "$work/one/etc/kubernetes/super-admin.conf" "$@"; }

# firewall HOOK RULES: replaces the worker's firewall.
firewall() {
    machine two nft "table inet fault; delete table inet fault
        table inet fault { chain $1 { type filter hook $1 priority 0; $2; }; }"
}
no_firewall() { machine two nft delete table inet fault; }

make_cluster() {
    local name
    machines_with_programs 'one two' keelson-ingress
    for name in one two; do
        import_image $name pause
        until_true 60 "$name has a default route" shows default machine $name ip route
        inventory $name > "$work/$name.before"
    done
    # Counts what the default gateway receives for the cluster's ranges.
    outside nft 'table ip leaks { chain in { type filter hook prerouting priority 0;
        meta pkttype host ether daddr '"$(outside ip -json link show "$machines_bridge" | jq -r '.[0].address')"' \
        ip daddr { 10.244.0.0/16, 10.96.0.0/16 } counter; }; }'
    machine one ip address add $endpoint/32 dev lo
    join_address=$endpoint form_cluster 'one two' --token $token --addons ingress --control-plane-endpoint $endpoint \
        --pod-network-cidr 10.244.0.0/16,fd00:244::/56 --service-cidr 10.96.0.0/16,fd00:96::/112
    # The ingress opens its ports for the first Ingress.
    quietly k create ingress first --rule 'first.test/=kubernetes:443'
}

healthy_cluster_fits_on_one_screen() {
    local name
    all_pass 180
    machine one kubeadm status | tee "$work/screen"
    [ "$(wc -l < "$work/screen")" -lt 24 ]
    for name in one two; do
        quietly k run on-$name --image keelson.local/web:1 --overrides "{\"spec\": {\"nodeName\": \"$name\"}}"
    done
    quietly k expose pod on-one --port 80
    pods_work
}

sysctls_and_bridge_return() {
    local before
    before=$(containers two)
    machine two sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0
    pods_work
    machine two ip link delete cni0
    pods_work
    equals "$before" containers two
    all_pass
}

# The later steps run with these policies.
policies_spare_the_probes() {
    local namespace
    for namespace in default kube-system; do
        quietly k create -n $namespace -f - <<< '{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": "closed"}, "spec": {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}}'
    done
    until_true 60 "the policies are enforced" machine two nft list table inet keelson-policy
    machine two systemctl restart keelson-agent
    all_pass
}

closed_ports_show() {
    firewall input 'iifname != lo udp dport 53 drop; tcp dport 443 drop'
    reports '^two +check/dns +Unhealthy .*allow port 53'
    reports '^two +check/ingress +Unhealthy .*10.98.7.2:443'
    shows 'keelson_check_state{check="dns",state="failed"} 1' metrics
    no_firewall
}

lost_packets_show() {
    firewall forward 'meta nfproto ipv6 meta length > 1400 drop'
    reports '^one +check/pods +Unhealthy .*two \(fd00.*1450 bytes are lost'
    firewall forward drop
    reports '^two +check/pods +Unhealthy .*does not forward'
    reports '^two +check/service +Unhealthy .*firewall'
    no_firewall
    all_pass
}

lost_rights_and_dead_endpoint_show() {
    quietly as_super_admin delete clusterrolebinding kubeadm:cluster-admins
    until_true 60 "the status shows the revocation" shows 'admin.conf is revoked' machine one kubeadm status --all
    quietly as_super_admin create clusterrolebinding kubeadm:cluster-admins --clusterrole cluster-admin --group kubeadm:cluster-admins
    machine one ip address delete $endpoint/32 dev lo
    reports "^one +check/endpoint +Unhealthy .*$endpoint.*controlPlaneEndpoint"
    machine one ip address add $endpoint/32 dev lo
}

probes_stay_in_the_cluster() {
    machine two systemctl stop kube-proxy
    machine two nft flush ruleset
    reports '^two +check/dns +Unhealthy .*no working endpoint for the Service kube-dns'
    machine two systemctl stop keelson-network
    machine two ip link delete cni0
    reports '^two +check/bridge +Unhealthy .*does not exist'
    shows 'packets 0 ' outside nft list table ip leaks
    machine two systemctl start kube-proxy keelson-network
    all_pass
}

broken_cni_configuration_shows() {
    local file=$work/two/etc/cni/net.d/05-other.conflist
    echo '{"cniVersion": "0.4.0", "name": "other", "plugins": [{"type": "ptp", "ipam": {"type": "host-local"}}]}' > "$file"
    reports '^two +check/cni +Unhealthy .*no pod can start.*no IP ranges'
    sed -i 's|"host-local"|&, "subnet": "10.250.0.0/24"|' "$file"
    until_true 60 "another pod network is healthy, and partly measured" \
        shows 'cni 2/2, bridge 1/2, pods 0/2, dns 2/2, service 2/2' machine one kubeadm status
    rm "$file"
    machine two systemctl restart keelson-network
    all_pass
}

gates_stop_a_change_that_breaks_dns() {
    echo '{"apiVersion": "kubeadm.keelson.io/v1alpha1", "kind": "KeelsonConfiguration",
        "dns": {"extraArgs": [{"name": "cluster-domain", "value": "typo.test"}]}}' > "$work/one/root/typo.yaml"
    fails_with 'does not resolve kubernetes.default' machine one kubeadm upgrade apply --yes --config /root/typo.yaml --health-timeout 20s
    all_pass
    quietly k delete pod on-two --grace-period=1
    printf '#!/bin/sh\nnft "table inet fault { chain in { type filter hook input priority 0; udp dport 53 drop; }; }"\n' > "$work/one/root/hook"
    fails_with 'the dns check passed before' machine one kubeadm maintain --yes --node two --hook /root/hook --node-timeout 30s
    no_firewall
    all_pass
}

admin_conf_follows_a_moved_endpoint() {
    k get -n kube-system configmap kubeadm-config -o yaml | sed "s/$endpoint/10.98.7.1/" | quietly k replace -f -
    machine one ip address delete $endpoint/32 dev lo
    all_pass
    grep -qF https://10.98.7.1:6443 "$work/one/etc/kubernetes/admin.conf"
}

reset_leaves_nothing() {
    # A killed agent cannot clean up.
    machine two sh -c 'systemctl kill --signal KILL keelson-agent; systemctl stop keelson-agent'
    quietly machine two kubeadm reset --force
    unchanged two "the reset left nothing"
}

run_steps make_cluster healthy_cluster_fits_on_one_screen sysctls_and_bridge_return policies_spare_the_probes \
    closed_ports_show lost_packets_show lost_rights_and_dead_endpoint_show probes_stay_in_the_cluster \
    broken_cni_configuration_shows gates_stop_a_change_that_breaks_dns admin_conf_follows_a_moved_endpoint reset_leaves_nothing
