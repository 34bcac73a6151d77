#!/usr/bin/env bash
# Runs inside a blank Debian machine, which has only the package, the README and an image archive in /test: it follows
# the README's installation and the first steps of the packaged manual.
# Start it with 'tests/system/vm/run.sh --blank' (qemu) or tests/system/machines/first-steps.sh (systemd-nspawn).
set -euo pipefail
[ "$0" = /test/script ] || { echo "start this through tests/system/vm/run.sh --blank" >&2; exit 2; }
cd /test
. ./assert.sh
. ./manual.sh
. ./steps.sh
suite='first steps' report_file=/test/report

show_state() { cat output; kubeadm status; journalctl --no-pager -n 60; }

machine_is_blank() {
    # The virtual machine has no network card.
    if [ -z "$(ip -o link show type veth)" ]; then
        ip link add lan up type bridge
        ip address add 192.0.2.10/24 dev lan
        ip route add default via 192.0.2.1
    fi
    until_true 120 "the machine has a default route" shows default ip route
    fails_with '' command -v kubectl
}

manual_gives_a_cluster() {
    # The package was built outside.
    sed -i '\|^deploy/package/build.sh |d' README.md
    follow README.md '^## Install it' > output < /dev/null
    say "the cluster is healthy"
    follow /usr/share/doc/keelson/start/install.md '^## First steps' > output
    shows 'Hello from app-' cat output
    say "the image answers through its Ingress"
    dashboard_signs_in output
}

package_is_removed() {
    equals /usr/lib/keelson/bin/kubectl realpath "$(command -v kubectl)"
    kubeadm reset --force > output
    dpkg --remove keelson > output
    test ! -L /usr/local/bin/kubectl
}

run_steps machine_is_blank manual_gives_a_cluster package_is_removed
