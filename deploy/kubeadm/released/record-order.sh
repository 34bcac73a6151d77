#!/usr/bin/env bash
# Records a release's signed order, the node's state before and during it, and the throwaway CA's certificate.
#   record-order.sh VERSION RELEASE_BINARIES
. "$(dirname "$(realpath "$0")")/recording.sh"
orders=$work/one/var/lib/kubelet/keelson-orders

init() {
    prepare_machines
    cp -a "$bin/." "$programs/"
    new_machine one 1
    form_cluster one --addons none
    healthy one
}

save_order() { k get node one -o 'jsonpath={.metadata.annotations.keelson\.io/order}' > "$out/order.json" && [ -s "$out/order.json" ]; }

record() {
    cat "$work/one/etc/kubernetes/pki/ca.crt" > "$out/order-ca.crt"
    cat "$orders/state.json" > "$out/order-state-before.json"
    printf '#!/bin/sh\ntouch /root/started\nsleep 10\n' > "$work/one/root/hook"
    # The order is withdrawn as soon as the agent has accepted it.
    machine one systemctl kill --signal STOP keelson-agent
    machine one kubeadm maintain --node one --hook /root/hook --allow-api-outage --yes &
    until_true 60 "the order is posted" save_order
    machine one systemctl kill --signal CONT keelson-agent
    until_true 120 "the hook runs" test -e "$work/one/root/started"
    cat "$orders/state.json" > "$out/order-state-during.json"
    wait $!
}

run_steps init record
