#!/usr/bin/env bash
# Runs a command on a private test host: new network, mount, PID and cgroup namespaces with no route to the outside.
#   tests/harness/isolated.sh COMMAND...
# Several clusters can run side by side this way. All processes, mounts, rules and cgroups end with the command.
set -euo pipefail

. "$(dirname "$(realpath "$0")")/../../deploy/lib/cgroups.sh"

# shadow FILE TEXT: replaces a file on this test host only.
shadow() {
    local copy
    copy=$(mktemp -p /run)
    printf '%s\n' "$2" > "$copy"
    chmod 644 "$copy"
    mount --bind "$copy" "$1"
}

mount_private_files() {
    local path resolv_conf
    resolv_conf=$(realpath -m /etc/resolv.conf)
    for path in /run /var/log /var/lib/cni /var/lib/kubelet; do
        mkdir -p "$path"
        mount -t tmpfs -o mode=755 tmpfs "$path"
    done
    [ -e "$resolv_conf" ] || install -D /dev/null "$resolv_conf"
    shadow "$resolv_conf" "nameserver 127.0.0.1"
    # Kubelets set these kernel parameters, which no namespace covers.
    for path in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}}; do
        [ ! -e "$path" ] || shadow "$path" "$(cat "$path")"
    done
    # A pod in a user namespace can mount /proc only if the host has an instance without such covered files.
    mkdir /run/proc
    mount -t proc proc /run/proc
    mount --make-rshared /
}

create_network() {
    ip link set lo up
    ip link add eth0 type veth peer name uplink
    ip address add 198.51.100.2/24 dev eth0
    ip link set uplink up
    ip link set eth0 up
    ip route add default via 198.51.100.1
}

case ${1:?usage: isolated.sh COMMAND...} in
    --enter)
        enter_cgroups "$2"
        exec unshare --cgroup "$0" --init "${@:3}"
        ;;
    --init)
        mount_cgroups
        mount_private_files
        create_network
        # This shell stays as process 1 to reap orphans.
        "${@:2}" || exit
        ;;
    *)
        # Nothing loads this module on demand.
        modprobe -q br_netfilter 2> /dev/null || true
        group=keelson-test-$$
        trap 'remove_cgroups "$group" || true' EXIT
        unshare --net --mount --pid --kill-child --mount-proc "$0" --enter "$group" "$@"
        ;;
esac
