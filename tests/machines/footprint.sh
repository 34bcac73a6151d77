#!/usr/bin/env bash
# Measures the proportional set size of an idle one-node cluster from the package, with the default add-ons and containerd.
#   footprint.sh [BIN_DIR [IDLE_SECONDS]]      default target/release and 90
# shellcheck disable=SC2317
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
suite=footprint bin=${1:-${CARGO_TARGET_DIR:-$here/../../target}/release} idle_seconds=${2:-90}
# shellcheck source=tests/machines/cluster.sh
. "$here/cluster.sh"

install_cluster() {
    prepare deb
    new_machine idle 1
    install_deb idle
    quietly machine idle kubeadm init
    healthy idle
}

# Prints "UNIT KIB" for each of the cluster's services.
proportional_sizes() {
    # shellcheck disable=SC2016 # The machine's shell expands these.
    machine idle sh -c 'for unit in $(systemctl list-units --plain --no-legend --state running \
        "kube*" "keelson-*" "cluster-dns*" "cloud-controller-manager*" "containerd*" | cut -d" " -f1); do
        echo "${unit%.service} $(grep "^Pss:" "/proc/$(systemctl show --value --property MainPID "$unit")/smaps_rollup" | tr -dc 0-9)"
    done'
}

measure() {
    sleep "$idle_seconds"
    proportional_sizes | awk '{ printf "%-26s %6.1f MiB\n", $1, $2 / 1024; sum += $2 } END { printf "%-26s %6.1f MiB\n", "total", sum / 1024 }'
    healthy idle
}

run_steps install_cluster measure
