#!/usr/bin/env bash
# Three control nodes behind a virtual IP, and a worker. Runs the commands of docs/tasks/revoke-admin.md under load.
#   revocation.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
write_server=$vip:6443

# follow NUMBER NODE...: runs that block of commands from the page.
follow() {
    local name block
    block=$(awk -v wanted="$1" '/```$/ { inside = 0 } inside && count == wanted; /```sh$/ { inside = 1; count++ }' \
        "$repo/docs/tasks/revoke-admin.md")
    for name in "${@:2}"; do quietly machine "$name" bash -ec "$block"; done
}

is_revoked() { fails_with Forbidden outside kubectl --kubeconfig "$work/leaked.conf" get nodes; }

create_cluster() {
    local name
    prepare deb
    cp -L "$(command -v kubectl)" "$programs/"
    new_machines c1 c2 c3 w1
    for name in c1 c2 c3 w1; do install_deb $name; done
    join_address=$vip form_cluster 'c1 c2 c3 w1' --control-plane-endpoint $vip --virtual-ip $vip --token $token --addons none \
        --upload-certs --certificate-key "$key"
    cp "$work/admin.conf" "$work/leaked.conf"
    deploy_application
    healthy c1
}

page_revokes_without_an_outage() {
    start_load w1
    follow 1 c1 c2 c3
    follow 2 c2
    follow 3 c1 c2 c3
    follow 4 c3
    use_admin_of c1
    until_true 10 "the leaked file is refused" is_revoked
    follow 6 c1 c2 c3
    until_true 30 "the virtual IP takes writes beyond its lease" first_write_after $((${EPOCHREALTIME/./} + 10000000))
    stop_load
    equals "" cat "$work/write-errors"
}

revocation_lasts() {
    local name
    for name in c1 c2 c3; do machine $name systemctl restart keelson-agent; done
    healthy c2
    echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, maxPods: 99}' > "$programs/change.yaml"
    quietly machine c2 kubeadm upgrade cluster --yes --config /usr/local/bin/change.yaml
    is_revoked
    quietly machine c3 kubeadm certs rotate-ca --yes --grace-period 1s
    use_admin_of c3
    fails_with NotFound k get clusterrolebinding kubeadm:cluster-admins
    healthy c1
}

run_steps create_cluster page_revokes_without_an_outage revocation_lasts
