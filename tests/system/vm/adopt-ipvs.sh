#!/usr/bin/env bash
# Adopts, rolls back and adopts again a cluster with external etcd and kube-proxy in IPVS mode.
# The worker is emulated, and has IPVS, cgroup v2 and the systemd cgroup driver. The control node shares the host's
# kernel, which need not have IPVS, so its kube-proxy image overrides the mode. Unoptimized programs are fast enough.
#   adopt-ipvs.sh [BIN_DIR]      default target/release
# Needs ipset, and what guest.sh needs.
# shellcheck disable=SC2016
. "$(dirname "$(realpath "$0")")/guest.sh"
. "$here/upstream.sh"
. "$here/adopt/etcd.sh"
poll=5 remote=10.96.0.81 local=10.96.0.82 foreign=192.0.2.1:6443 patient=(--yes --health-timeout 10m)

make_machines() {
    local layers
    build_upstream_package
    # These need the dynamic loader, which ldd lists only for another program.
    pack_programs control null "$reference"/kube-{apiserver,controller-manager,scheduler} /bin/true
    install -D "$reference/kube-proxy" "$work/rootfs/kube-proxy"
    printf '%s\n' '#!/bin/busybox sh' 'busybox sed "s/^mode: ipvs/mode: iptables/" /var/lib/kube-proxy/config.conf > /run/config' \
        'exec /kube-proxy "$@" --config /run/config' | install -D /dev/stdin "$work/rootfs/bin/kube-proxy"
    build_node_image "$(command -v busybox)"
    upstream_machine c1 1
    bridge_network c1 1

    install -D -m 644 /etc/protocols "$work/rootfs/etc/protocols"
    build_node_image "$reference/kube-proxy" "$(command -v ipset)"
    layers=$(guest_layers ipset ipvsadm)
    base=$layers upstream_machine vm 2
    bridge_network vm 2
    use_systemd_cgroups vm
    # It would restart without pause until the join.
    quietly machine vm systemctl disable kubelet
    machine_shutdown vm
    cp -a "$programs"/{ours,upstream} "$work/vm/usr/local/bin/"
    printf '%s\n' br_netfilter ip_vs ip_vs_rr > "$work/vm/etc/modules-load.d/kubernetes.conf"
}

make_upstream_cluster() {
    local dir=/etc/ssl/etcd
    machine c1 sh -ec "mkdir -p $dir; cp $ssl/ca.pem $ssl/node*.pem $dir"
    init_upstream "s|^etcd: .*|etcd: {external: {endpoints: ['$etcd'], caFile: $dir/ca.pem, certFile: $dir/node.pem, keyFile: $dir/node-key.pem}}|
        /^apiServer:/,/extraVolumes/c controllerManager: {extraArgs: [{name: node-monitor-grace-period, value: 10m}]}
        \$a mode: ipvs\nipvs: {excludeCIDRs: [${foreign%:*}/32]}" --skip-phases preflight,addon/coredns
    quietly guest systemctl --no-reload enable kubelet
    guest install -D /dev/stdin patches/kubeletconfiguration.yaml <<< 'cgroupDriver: systemd'
    quietly guest kubeadm join 10.98.7.1:6443 --token $token --discovery-token-unsafe-skip-ca-verification \
        --skip-phases preflight --patches patches
}

# serve NODE CLUSTER_IP NODE_PORT: a pod with a web server, and an echo server on port 7.
serve() {
    quietly k apply -f - << END
apiVersion: v1
kind: Pod
metadata: {name: on-$1, labels: {run: $1}}
spec:
  nodeName: $1
  containers:
    - {name: main, image: "keelson.local/web:1", command: [sh, -c, "nc -ll -p 7 -e cat & exec /web-init"], resources: {limits: {memory: 64Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: on-$1}
spec: {type: NodePort, clusterIP: $2, selector: {run: $1}, ports: [{name: web, port: 80, nodePort: $3}, {name: echo, port: 7}]}
END
}

workloads() {
    k get pods -o jsonpath='{..containerID} {..restartCount}{"\n"}'
    machine c1 pidof httpd
    guest sh -ec 'pid=$(pidof httpd); group=/sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup); echo $pid $group; cat $group/../memory.max'
}

services_answer() {
    equals 'Hello from on-c1' k exec on-vm -- fetch $remote &&
        equals 'Hello from on-vm' k exec on-vm -- fetch $local &&
        equals 'Hello from on-vm' k exec on-c1 -- fetch $local &&
        shows 'Hello from on-c1' guest busybox nc -w 20 $remote 80 <<< $'GET / HTTP/1.0\r\n\r' &&
        equals 'Hello from on-c1' outside curl --noproxy '*' -sSf --max-time 20 http://10.98.7.2:30081
}

deploy_workloads() {
    serve c1 $remote 30081
    serve vm $local 30082
    quietly k wait --for=condition=Ready pod --all --timeout=600s
    until_true 600 "IPVS has the Services" shows 10.244.2. guest ipvsadm -Sn
    until_true 300 "they answer" services_answer
    guest ipvsadm -A -t $foreign -s rr
    equals cgroup2fs guest stat -fc %T /sys/fs/cgroup
    workloads > "$work/workloads"
    shows kubepods.slice cat "$work/workloads"
}

# Requests from a pod, and two lasting connections: a pod's, which sends, and the node's, which waits.
start_clients() {
    k exec on-vm -- sh -c "exec > /dev/null 2>&1
        while sleep 2; do fetch $remote | grep Hello || date; done >> /tmp/answers &
        while sleep 1; do while sleep 2; do echo; done | nc $remote 7; done >> /tmp/echoes &"
    quietly guest systemd-run --unit waiting bash -c "read < /dev/tcp/$remote/7"
    until_true 120 "both connections pass through IPVS" equals 2 guest sh -c "ipvsadm -Lcn | grep -c 'ESTABLISHED.*$remote:7 '"
}

undisturbed() {
    services_answer
    same "no container restarted, and the pod has its cgroup and limit" "$work/workloads" <(workloads)
    k exec on-vm -- sh -c ': > /tmp/echoes'
    until_true 60 "the pod's lasting connection does not hang" k exec on-vm -- test -s /tmp/echoes
    k exec on-vm -- cat /tmp/answers > "$work/answers"
    equals "" sed /^Hello/d "$work/answers"
    say "none of its $(wc -l < "$work/answers") requests failed"
}

adopt_control_node() { timed "adopting c1" machine c1 $ours adopt apply "${patient[@]}"; }

adopt_worker() {
    timed "adopting the worker" guest $ours adopt apply "${patient[@]}"
    shows 'connections through IPVS' cat "$work/output"
}

ipvs_is_gone() {
    equals "-A -t $foreign -s rr" guest ipvsadm -Sn
    omits kube-ipvs0 guest ip -o link
    omits 'KUBE-(SERVICES|IPVS|NODE|LOAD|SOURCE)' guest iptables-save
    equals "" guest ipset list -n
    fails_with failed guest systemctl is-active waiting
}

roll_back() {
    timed "rolling the worker back" guest $ours adopt rollback "${patient[@]}"
    timed "rolling c1 back" machine c1 $ours adopt rollback "${patient[@]}"
    quietly k rollout status -n kube-system daemonset/kube-proxy --timeout=600s
    shows "-a -t $remote:80" guest ipvsadm -Sn
    omits 'kube-proxy|keelson' guest nft list tables
}

finish_adoption() { timed finishing machine c1 $ours adopt finish --yes; }

run_steps start_etcd make_machines guest_make_disk guest_boot make_upstream_cluster deploy_workloads start_clients \
    adopt_control_node adopt_worker ipvs_is_gone undisturbed roll_back undisturbed \
    adopt_control_node adopt_worker finish_adoption ipvs_is_gone undisturbed
