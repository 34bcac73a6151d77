# shellcheck shell=bash disable=SC2154,SC2034
# The cluster with which a history starts, and its application; sourced, not run.

# start KIND CONTROL_NODES
start() {
    local name
    kind=$1 worker=w$(($2 + 1))
    prepare_machines
    touch "$work"/{load,objects,released,allowed,answered,failed}
    outside sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,"$machines_bridge"}.send_redirects=0
    # With metacopy, kubeadm's hard links do not copy the programs out of the shared layer.
    base=$layer:$base overlay_options=metacopy=on
    if [ "$kind" = Adopted ]; then
        build_upstream
        is_upstream=yes
    fi
    for name in $(seq -f c%g "$2") "$worker"; do blank_machine "$name" "10.98.7.${name#?}"; done
    is_upstream=''
    if [ "$kind" = Adopted ]; then adopt_cluster; else create_cluster; fi
    for name in $(nodes); do settings "$name"; done | jq -s . > "$work/first-settings"
    start_application
}

create_cluster() {
    local name options=()
    case $kind in
        VirtualIp) options=(--virtual-ip 10.98.7.200) ;;
        Hardened) options=(--hardened) ;;
        OtherNetwork) options=(--skip-phases addon/network) ;;
        ExternalEtcd)
            run_etcd &
            write_edit c1 '{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, etcd: {external: {endpoints: ["http://10.98.7.254:2379"]}}}'
            options=(--config /root/edit.yaml)
            ;;
    esac
    [ "$kind" = Plain ] || options+=(--addons local-storage)
    quietly kubeadm c1 init --token "$token" "${options[@]}"
    for name in $(nodes | tail -n +2); do join_cluster "$name" succeeds none; done
}

run_etcd() {
    local url=http://10.98.7.254:2379
    nsenter --net="/run/netns/$machines_netns" "$("$repo/tests/harness/reference/fetch.sh" etcd)/etcd" --data-dir "$work/etcd" \
        --listen-client-urls $url --advertise-client-urls $url > "$work/etcd.log" 2>&1 &
    while [ -e "$work/load" ]; do sleep 2; done
    kill -KILL $!
}

# Upstream's kubeadm gets only the settings that containers without a registry need.
adopt_cluster() {
    local name
    init_upstream '/^apiServer:/,/extraVolumes/d; /^nodeRegistration/d' --upload-certs
    # The reference CoreDNS does not start with kubeadm's Corefile.
    api patch configmap -n kube-system coredns -p '{"data": {"Corefile": ".:53 {\n health\n ready\n kubernetes cluster.local\n}\n"}}'
    api delete pods -n kube-system -l k8s-app=kube-dns --wait=false
    for name in $(nodes | grep ^c | tail -n +2); do quietly join_control "$name" 10.98.7.1 --skip-phases preflight; done
    quietly join "$worker" 10.98.7.1 --skip-phases preflight
    until_true 300 "upstream's cluster is ready" api wait --for=condition=Ready nodes,pods --all -n kube-system --timeout=15s
    for name in $(nodes); do quietly kubeadm "$name" adopt apply --yes; done
    quietly kubeadm c1 adopt finish --yes
    # As if Keelson's package had replaced upstream's.
    for name in $(nodes); do rm -r "$work/$name"/usr/lib/systemd/system/kubelet.service*; done
    quietly kubeadm c1 addon enable local-storage
}

# Its namespace comes from the manifests directory. The file that it serves is written only this once.
start_application() {
    add_manifest c1 shop
    until_true 120 "the application is created" api apply -n shop --validate=false -f "$own/shop.yaml"
    until_true 240 "it has written to its volume" api exec -n shop deployment/shop -- sh -c "echo $suite > /data/index.html"
    expect_outage
    send_requests &
}

request() { equals "$suite" outside timeout 20 busybox wget -Y off -qO- "http://$(< "$work/$worker.address"):30080"; }

# Requests may fail from now until the cluster is whole again.
expect_outage() { touch "$work/outage"; }

send_requests() {
    while sleep 0.5 && [ -e "$work/load" ]; do
        if [ -e "$work/outage" ]; then continue; fi
        if request 2> /dev/null; then
            echo >> "$work/answered"
        elif [ -e "$work/load" ] && [ ! -e "$work/outage" ]; then
            say "a request failed" >> "$work/failed"
        fi
    done
}
