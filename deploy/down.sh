#!/usr/bin/env bash
# Removes the cluster that deploy/up.sh started: processes, containers, mounts, network, rules, files.
#   deploy/down.sh [--dir DIR] [--keep-data]
# --keep-data leaves certificates, the store and images, so that the next up.sh finds the same cluster.
. "$(dirname "$0")/lib/local.sh"
. "$repo/deploy/lib/workers.sh"
. "$repo/deploy/lib/autostart.sh"

keep=no
while [ $# -gt 0 ]; do
    case $1 in
        --dir) dir=${2:?--dir needs a directory}; shift ;;
        --dir=*) dir=${1#*=} ;;
        --keep-data) keep=yes ;;
        -h | --help) sed -n '2,4s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
as_root
dir=$(realpath -ms "$dir")
bin=$(binaries)
socket=$dir/run/containerd/containerd.sock
[ -d "$dir" ] || { say "nothing at $dir"; exit 0; }
[ -e "$dir/keelson-node.json" ] || [ -e "$dir/keelson-kept.json" ] || [ -e "$dir/log/crun.log" ] || [ -e "$dir/log/kubeadm.log" ] ||
    { say "$dir holds no local cluster; nothing was removed"; exit 0; }

# What up.sh and the node create. The log goes last, because it marks the directory as a cluster's.
own=(backups cluster-manifests cni containerd hardened image-archives images kubelet local-storage nodes run units
    bin/{crun,kubeadm,kubectl} log)

# Shims of this runtime that outlived it, known by the socket on their command line.
end_shims() {
    local proc
    for proc in /proc/[0-9]*; do
        if { tr '\0' ' ' < "$proc/cmdline"; } 2> /dev/null | grep -q "containerd-shim.* -address $socket"; then
            kill -KILL "${proc#/proc/}" 2> /dev/null || true
        fi
    done
}

remove_mounts() {
    local name at
    for name in "${own[@]}"; do
        awk -v dir="$(realpath "$dir")/$name/" 'index($2 "/", dir) == 1 {print $2}' /proc/self/mounts
    done | sort -r | while read -r at; do
        umount -l "$at" || true
    done
}

[ -x "$bin/kubeadm" ] || bin=$(dirname "$(readlink "$dir/bin/kubeadm" || echo "$bin/kubeadm")")
[ -x "$bin/kubeadm" ] || fail "$bin/kubeadm is missing: it is needed to take the cluster apart"
say "stopping the components and removing pods, rules, network and mounts"
# The workers' namespaces and network have the same names in every cluster.
shared=no
! other_cluster_runs || shared=yes
for name in $(workers); do
    if [ $shared = no ] || worker_pid "$name" > /dev/null; then stop_worker "$name"; fi
done
keep_data=()
[ $keep = no ] || keep_data=(--keep-data)
"$bin/kubeadm" reset --force --state-dir "$dir" --service-manager supervisor "${keep_data[@]}" > /dev/null ||
    fail "kubeadm reset could not remove everything, see above; nothing below $dir was deleted"
end_shims
wait_for 10 "the cluster's processes end" all_ended
remove_mounts
! has_lan || [ $shared = yes ] || lan_down
# up.sh moves the cluster to another address through this script, also while that unit runs it.
! can_autostart || [ -n "${KEELSON_MOVING:-}" ] || disable_autostart --now
rm -rf --one-file-system "$dir/run" "$dir/cni" "$dir/units"
[ "$(readlink $current_link)" != "$dir" ] || rm $current_link
if [ $keep = no ]; then
    "$repo/deploy/kubectl/link.sh" remove "$dir/bin/kubectl"
    [ "$(readlink /usr/local/bin/kubeadm)" != "$dir/bin/kubeadm" ] || rm /usr/local/bin/kubeadm
    (cd "$dir" && rm -rf --one-file-system "${own[@]}")
    rmdir "$dir/bin" "$dir" 2> /dev/null || true
    [ ! -d "$dir" ] || say "keeping $dir with what the cluster did not create: $(find "$dir/" -mindepth 1 -maxdepth 1 -printf '%f ')"
fi
say "the cluster is gone"
