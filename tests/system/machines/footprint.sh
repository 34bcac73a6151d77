#!/usr/bin/env bash
# Measures the proportional set size of an idle one-node cluster from the package, with the default add-ons and containerd.
#   footprint.sh [BIN_DIR [IDLE_SECONDS]]      default target/release and 90
idle_seconds=${2:-90}
# As on a real host. The code of programs in a memory file system would count as shared memory.
on_disk=yes
. "$(dirname "$(realpath "$0")")/cluster.sh"

install_cluster() {
    machines_with_package idle
    sync --file-system "$work"
    form_cluster idle
    healthy idle
}

measure() {
    sleep "$idle_seconds"
    machine idle sh -s < "$here/memory.sh"
    healthy idle
}

run_steps install_cluster measure
