#!/usr/bin/env bash
# An emulated worker behind NAT joins an encrypted cluster without flags. Its pods must be reachable, and logs, exec and
# metrics must work, also after the router has forgotten its connections and after a reboot.
#   nat.sh [BIN_DIR]      default target/release
# KEELSON_PACKAGES names a directory with a Debian package that is already built.
# shellcheck disable=SC2119
suite="vm-nat"
. "$(dirname "$(realpath "$0")")/guest.sh"
poll=5

# on_worker COMMAND...: the functions of guest.sh act on the worker instead of the control node.
on_worker() { guest_name=home guest_address=10.98.8.3 machines_bridge=private0 "$@"; }

# The machines' namespace is the router. It forwards only connections that the private network opens.
make_router() {
    outside ip link add private0 up type bridge
    outside ip address add 10.98.8.254/24 dev private0
    outside sysctl -q net.ipv4.ip_forward=1
    translate_to 20000-29999
}

# translate_to PORTS: the public ports of the worker's UDP flows.
translate_to() {
    outside nft -f - << END
flush ruleset
table ip router {
    chain forward {
        type filter hook forward priority filter; policy drop
        ct state established,related accept
        iifname private0 ip saddr 10.98.8.0/24 oifname $machines_bridge accept
    }
    chain translate {
        type nat hook postrouting priority srcnat
        iifname private0 meta l4proto udp masquerade to :$1
        iifname private0 masquerade
    }
}
END
}

make_machines() {
    local layers packages=${KEELSON_PACKAGES:-$programs/packages}
    if [ -n "${KEELSON_PACKAGES:-}" ]; then prepare_machines; else prepare deb; fi
    make_router
    layers=$(guest_layers)
    guest_create 2 "$layers" "$packages"/*.deb
    cp "$work/images/web.tar" "$work/vm/root/"
    guest_make_disk
    on_worker guest_create 3 "$layers" "$packages"/*.deb
    on_worker guest_make_disk 'sed -i s/10.98.7./10.98.8./ /etc/hosts /etc/systemd/network/10-host0.network'
}

boot() {
    on_worker guest_boot &
    guest_boot
    wait $!
}

init() {
    quietly guest kubeadm init --config /dev/stdin --encrypt-network < "$vm/init.yaml"
    guest cat /etc/kubernetes/admin.conf > "$work/admin.conf"
}

join_worker() {
    fails_with 'sending signal' guest timeout --verbose 10 bash -c ': < /dev/tcp/10.98.8.3/22'
    quietly on_worker guest sh -c "$(guest kubeadm token create --print-join-command)"
    sed -n '/^warning/p' "$work/output"
    quietly k wait --for=condition=Ready node/home --timeout=600s
    equals 10.98.8.3 k get node home -o 'jsonpath={.status.addresses[?(@.type=="InternalIP")].address}'
}

pods() {
    local name
    quietly guest kubeadm image import --all-nodes /root/web.tar
    for name in vm home; do
        quietly k run "on-$name" --image keelson.local/web:1 --port 80 --expose \
            --overrides "{\"spec\": {\"nodeSelector\": {\"kubernetes.io/hostname\": \"$name\"}}}"
    done
    quietly k run talker --image keelson.local/web:1 --overrides '{"spec": {"nodeName": "home"}}' \
        --command -- sh -c 'echo a line; sleep infinity'
    quietly k wait --for=condition=Ready pods --all --timeout=600s
}

worker_is_usable() {
    until_true 600 "the control node's pod reaches the worker's" equals 'Hello from on-home' k exec on-vm -- fetch on-home
    until_true 300 "exec works, and the worker's pod reaches the other" equals 'Hello from on-vm' k exec on-home -- fetch on-vm
    until_true 300 "logs work" equals 'a line' k logs talker
    until_true 600 "the worker has metrics" k top node home
    until_true 600 "its pod has metrics" k top pod on-home
    until_true 600 "the cluster is healthy" guest kubeadm status
}

# Like a restart of the router: when its address goes, the kernel forgets the translated connections.
restart_router() {
    translate_to 30000-39999
    outside ip address del 10.98.7.254/24 dev "$machines_bridge"
    outside ip address add 10.98.7.254/24 dev "$machines_bridge"
}

reboot_worker() { on_worker guest_reboot; }

no_unit_crashed() {
    no_guest_unit_crashed
    on_worker no_guest_unit_crashed
}

run_steps make_machines boot init join_worker pods worker_is_usable restart_router worker_is_usable no_unit_crashed \
    reboot_worker worker_is_usable no_unit_crashed
