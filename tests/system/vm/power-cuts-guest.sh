#!/usr/bin/env bash
# Runs inside the virtual machine of power-cuts.sh: executes each line of input and prints its exit status.
[ "$0" = /test/power-cuts-guest.sh ] || { echo "start this through tests/system/vm/power-cuts.sh" >&2; exit 2; }
. "${0%/*}/assert.sh"
poll=1
config_maps=https://192.0.2.10:6443/api/v1/namespaces/default/configmaps

api() {
    sed -n 's/.*client-\(certificate\|key\)-data: //p' /etc/kubernetes/admin.conf | base64 -d > /run/admin.pem
    curl --silent --fail --no-buffer --cacert /etc/kubernetes/pki/ca.crt --cert /run/admin.pem "$@"
}

names() { grep --line-buffered -oE '"name": ?"write-[a-z0-9]+"'; }

# start_writes PER_MINUTE: creates ConfigMaps, and prints each acknowledged name on the third serial port.
start_writes() {
    api --rate "$1/m" --write-out '\n' --json '{"metadata": {"generateName": "write-"}}' "$config_maps?fieldManager=[1-99999]" |
        names > /dev/ttyS2 &
}

stored_writes() { api "$config_maps" | names; }

wait_for_api() { until_true 120 "the API server is ready" api https://192.0.2.10:6443/readyz; }

units_run() {
    local units=(/etc/systemd/system/k*.service)
    [ "$(systemctl is-active "${units[@]##*/}" | sort -u)" = active ]
}

node_works() {
    until_true 30 "every unit runs" units_run
    shows 'are valid' kubeadm repair certificates --dry-run
}

upgrade_is_complete() {
    test ! -e /etc/kubernetes/keelson-rollback.json
    [ "$(grep -oh '/opt/keelson/releases/[^/"]*' /etc/systemd/system/k*.service /etc/kubernetes/keelson-node.json | sort -u | wc -l)" = 1 ]
}

pause_image_is_intact() {
    ctr -n k8s.io images mount keelson.local/pause:1 /mnt > /dev/null
    find /mnt -type f -size +0 | grep pause
    ctr -n k8s.io images unmount --rm /mnt > /dev/null
}

# The name of a release's directory depends on the programs' time stamps.
install_another_release() { touch /usr/lib/keelson/bin/*; sync /usr/lib/keelson/bin/*; }

# After the clock was set ahead, waits until the agent has replaced a certificate.
renew_automatically() {
    systemctl restart --no-block keelson-agent
    until [ /etc/kubernetes/pki/apiserver.crt -nt /run/clock-set ]; do sleep 0.2; done
    echo "the agent is renewing"
}

# No data reaches the disk unless a program asks for that.
sysctl -q vm.dirty_writeback_centisecs=0 vm.dirty_background_ratio=80 vm.dirty_ratio=90
stty -echo -onlcr
until [ -S /run/containerd/containerd.sock ]; do sleep 0.5; done
echo "exit status 0"
while read -r line; do
    (set -eo pipefail; eval "$line") < /dev/null
    echo "exit status $?"
done
