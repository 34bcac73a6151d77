#!/usr/bin/env bash
# Less common setups and interrupted commands: dual stack on containerd 2, clock skew, five and seven control nodes,
# killed init, join, upgrade and restore, a restore without a virtual IP, etcd over TLS, and the tarball's installer.
#   setups.sh [BIN_DIR]      programs from BIN_DIR (default target/release); needs libfaketime
. "$(dirname "$(realpath "$0")")/cluster.sh"
first=10.98.7.1

# v1 and v6 run containerd 2 with its default sandbox image, which they cannot pull.
install_machines() {
    local number root
    prepare all
    cp /usr/lib/*/faketime/libfaketimeMT.so.1 "$("$repo/tests/harness/reference/fetch.sh" etcd)/etcd" "$programs/"
    for number in 1 2 3 4 5 6 7 8; do
        root=$work/v$number
        machine_create v$number $number
        printf 'Address=fd98::%s/64\nGateway=fd98::fe\n' $number >> "$root/etc/systemd/network/10-host0.network"
        if [[ $number == [16] ]]; then
            cp "$("$repo/tests/harness/reference/fetch.sh" containerd)"/* "$root/usr/bin/"
            sed -i /sandbox_image/d "$root/etc/containerd/config.toml"
        fi
        machine_boot v$number
        import_image v$number web
        [ $number = 6 ] || install_deb v$number
    done
    quietly machine v6 sh -c 'cd /root && tar -xf /usr/local/bin/packages/*.tar && keelson-*/install.sh'
    inventory v6 > "$work/v6.before"
}

# interrupt TEXT NAME ARGUMENT...: kills kubeadm on a machine once it has printed the text.
interrupt() {
    # shellcheck disable=SC2016
    machine "$2" bash -c 'exec 3< <(exec kubeadm "$@"); grep -qF "$0" <&3 && kill -KILL $! && ! wait $!' "$1" "${@:3}"
    say "killed kubeadm $3 on $2 at '$1'"
}

interrupted_init_resumes() {
    local text init=(init --token "$token" --upload-certs --certificate-key "$key"
        '--pod-network-cidr=10.244.0.0/16,fd44::/56' '--service-cidr=10.96.0.0/12,fd96::/108')
    for text in '"apiserver" certificate' '[units]' '[upload-config]' '[addons]'; do interrupt "$text" v1 "${init[@]}"; done
    shows Resuming machine v1 kubeadm "${init[@]}"
    use_admin_of v1
    healthy v1
}

clock_skew_is_refused() {
    local skew
    for skew in +10m -10m -2d +2y; do
        fails_with "this machine's clock" machine v6 env LD_PRELOAD=/usr/local/bin/libfaketimeMT.so.1 FAKETIME=$skew \
            FAKETIME_DONT_FAKE_MONOTONIC=1 kubeadm join $first:6443 --token $token --discovery-token-unsafe-skip-ca-verification
    done
    fails_with "has this machine's name or address" join v6 $first --node-name v1
    unchanged v6 "joins with a wrong clock or a taken name changed nothing"
}

interrupted_joins_resume() {
    local text join=(join "$first:6443" --token "$token" --discovery-token-unsafe-skip-ca-verification)
    for text in '[units]' 'TLS Bootstrap' 'Starting kube-proxy'; do interrupt "$text" v6 "${join[@]}"; done
    shows Resuming join v6 $first
    for text in '[certs]' 'Starting kube-store' Promoted '[wait-control-plane]'; do
        interrupt "$text" v2 "${join[@]}" --control-plane --certificate-key "$key"
    done
    shows Resuming join_control v2 $first
    healthy v2
    fails_with 'already exists in the cluster' join v7 $first --node-name v6
}

both_families_work() {
    local address
    deploy_application
    quietly k expose deployment web --name web6 --port 80 --overrides '{"spec": {"ipFamilies": ["IPv6"]}}'
    address=$(k get service web6 -o jsonpath='{.spec.clusterIP}')
    equals '10.98.7.6 fd98::6' k get node v6 -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'
    quietly k run client --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "v1"}}'
    until_true 60 "a pod resolves an IPv6 Service" shows "$address" k exec client -- getent ahostsv6 web6
    until_true 60 "it reaches that Service on another node" \
        shows 'Hello from web' k exec client -- sh -c "printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 3 $address 80"
    until_true 60 "and the IPv4 Service" shows 'Hello from web' k exec client -- fetch web
    quietly k delete pod client --grace-period=1
}

# grow_to MEMBERS NAME...: the machines join at the same time.
grow_to() {
    local name pid joins=()
    for name in "${@:2}"; do
        join_control "$name" $first > /dev/null &
        joins+=($!)
    done
    for pid in "${joins[@]}"; do wait "$pid"; done
    healthy "$name"
    equals "$1" voters v1
}

survives_loss_of() {
    local name
    for name; do machine_off "$name"; done
    until_true 60 "writes are accepted without $*" first_write_after "${EPOCHREALTIME/./}"
    for name; do machine_boot "$name"; done
    healthy v1
}

large_clusters_survive_losses() {
    local name
    grow_to 5 v3 v4 v5
    start_load v6
    survives_loss_of v1 v2
    grow_to 7 v7 v8
    survives_loss_of v1 v3 v7
    stop_load
    for name in v8 v7 v5 v4 v3 v2; do
        quietly machine $name kubeadm reset --force
        until_true 30 "$name is removed" k delete node $name
    done
    equals 1 voters v1
}

interrupted_upgrade_resumes() {
    local text before
    before=$(cat "$work"/v1/etc/systemd/system/k*.service)
    # Installing the package again makes a new release.
    install_deb v1
    interrupt 'Restarting kubelet' v1 upgrade apply --yes
    machine_power_cycle v1
    quietly machine v1 kubeadm upgrade rollback
    equals "$before" cat "$work"/v1/etc/systemd/system/k*.service
    for text in 'Restarting kube-apiserver' 'Rolling back' 'Restarting keelson-agent'; do
        interrupt "$text" v1 upgrade apply --yes
    done
    shows SUCCESS machine v1 kubeadm upgrade apply --yes
    healthy v1
}

interrupted_restore_resumes() {
    local text running
    running=$(containers v6)
    quietly machine v1 kubeadm backup /root/backup.tar
    machine_off v1
    cp "$work/v1/root/backup.tar" "$work/v2/root/"
    for text in 'Restoring the store' '[certs]' '[units]' '[addons]'; do interrupt "$text" v2 restore /root/backup.tar; done
    shows 'kubeadm reconnect 10.98.7.2:6443' machine v2 kubeadm restore /root/backup.tar
    use_admin_of v2
    no_write_is_lost
    quietly k delete node v1
    quietly machine v6 kubeadm reconnect 10.98.7.2:6443
    healthy v2
    equals "$running" containers v6
    new_pod_works
}

installer_is_reversed() {
    quietly machine v2 kubeadm reset --force
    fails_with 'still a Keelson node' machine v6 sh -c '/root/keelson-*/install.sh --uninstall'
    quietly machine v6 kubeadm reset --force
    unchanged v6 "reset left nothing on v6"
    machine v6 sh -c '/root/keelson-*/install.sh --uninstall'
    equals "" machine v6 find /usr -xdev -name '*keelson*' -o -name '*kubeadm*'
}

etcd_with_tls_is_used() {
    local name url=https://10.98.7.5:2379 pki=/root/pki
    for name in etcd-ca etcd-server apiserver-etcd-client; do quietly machine v5 kubeadm init phase certs $name --cert-dir $pki; done
    quietly machine v5 systemd-run --service-type=notify /usr/local/bin/etcd --data-dir /root/etcd --client-cert-auth \
        --listen-client-urls $url --advertise-client-urls $url \
        --trusted-ca-file $pki/etcd/ca.crt --cert-file $pki/etcd/server.crt --key-file $pki/etcd/server.key
    cp -a "$work/v5$pki" "$work/v3$pki"
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration, etcd: {external: {endpoints: ['$url'],
        caFile: $pki/etcd/ca.crt, certFile: $pki/apiserver-etcd-client.crt, keyFile: $pki/apiserver-etcd-client.key}}}" \
        > "$work/v3/root/etcd.yaml"
    quietly machine v3 kubeadm init --config /root/etcd.yaml --token $token --upload-certs --certificate-key "$key"
    quietly join_control v4 10.98.7.3
    healthy v4
    quietly machine v4 kubeadm backup
}

run_steps install_machines interrupted_init_resumes clock_skew_is_refused interrupted_joins_resume both_families_work \
    large_clusters_survive_losses interrupted_upgrade_resumes interrupted_restore_resumes installer_is_reversed \
    etcd_with_tls_is_used
