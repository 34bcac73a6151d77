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

# Prints "UNIT TOTAL_KIB ANONYMOUS_KIB" for each of the cluster's services, with all processes in its cgroup.
proportional_sizes() {
    # shellcheck disable=SC2016 # The machine's shell expands these.
    machine idle sh -c 'for unit in $(systemctl list-units --plain --no-legend --state running \
        "kube*" "keelson-*" "cluster-dns*" "cloud-controller-manager*" "containerd*" | cut -d" " -f1); do
        grep -l "/$unit\$" /proc/[0-9]*/cgroup | sed s/cgroup/smaps_rollup/ | xargs awk -v unit="${unit%.service}" \
            "/^Pss:/ { total += \$2 } /^Pss_Anon:/ { anonymous += \$2 } END { print unit, total, anonymous }"
    done'
}

measure() {
    sleep "$idle_seconds"
    proportional_sizes | awk 'function row(name, all, own) { printf "%-26s %6.1f MiB, %5.1f anonymous\n", name, all / 1024, own / 1024 }
        { row($1, $2, $3); total += $2; anonymous += $3 } END { row("total", total, anonymous) }'
    healthy idle
}

run_steps install_cluster measure
