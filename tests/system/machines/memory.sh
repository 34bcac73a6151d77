#!/bin/sh
# Runs on a test machine. Prints the proportional set size of each of the cluster's services, with all processes in its cgroup.
# shellcheck disable=SC2016
set -eu
systemctl list-units --plain --no-legend --state running 'kube*.service' 'keelson-*.service' cluster-dns.service \
    cloud-controller-manager.service containerd.service | while read -r unit _; do
    grep -ls "/$unit\$" /proc/[0-9]*/cgroup | sed s/cgroup/smaps_rollup/ | xargs awk -v unit="${unit%.service}" \
        '/^Pss:/ { total += $2 } /^Pss_Anon:/ { anonymous += $2 } END { print unit, total, anonymous }'
done | awk 'function row(name, all, own) { printf "%-26s %6.1f MiB, %5.1f anonymous\n", name, all / 1024, own / 1024 }
    { row($1, $2, $3); total += $2; anonymous += $3 } END { row("total", total, anonymous) }'
