#!/usr/bin/env bash
# Records the journals of a release's procedures and its firewall permission, from two throwaway machines.
#   record-procedures.sh VERSION RELEASE_BINARIES
export KEELSON_PROFILES=ufw
. "$(dirname "$(realpath "$0")")/recording.sh"

create() {
    prepare_machines
    cp -a "$bin/." "$programs/"
    new_machines one two
    journaled machine one kubeadm init --addons none --token $token
    use_admin_of one
    journaled join two 10.98.7.1
    journaled machine one kubeadm firewall open --node-networks 10.98.0.0/16
    cat "$work/one/etc/kubernetes/keelson-firewall.json" > "$out/keelson-firewall.json"
    healthy one
}

change() {
    echo "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ClusterConfiguration,
        scheduler: {extraArgs: [{name: v, value: '2'}]}}" > "$work/one/root/cluster.yaml"
    journaled machine one kubeadm upgrade cluster --yes --config /root/cluster.yaml
    echo '#!/bin/sh' > "$work/one/root/hook"
    journaled machine one kubeadm maintain --node one --hook /root/hook --allow-api-outage --yes
    journaled machine one kubeadm certs rotate-ca --yes --grace-period 1s
}

recover() {
    journaled machine two kubeadm reset --force
    quietly machine one kubeadm backup /root/backup.tar
    : > "$work/one/etc/kubernetes/pki/apiserver.crt"
    journaled machine one kubeadm repair certificates
    machine one ip address add 10.98.7.11/24 dev host0
    journaled machine one kubeadm repair address --address 10.98.7.11
    quietly machine one kubeadm reset --force
    journaled machine one kubeadm restore /root/backup.tar
}

run_steps create change recover
