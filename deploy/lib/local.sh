# What up.sh and down.sh share; sourced, not run.
set -euo pipefail
repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
default_dir=/var/lib/keelson/local
dir=$default_dir
# Points to the cluster that started last. kubeadm follows it.
current_link=/run/keelson-local

say() { printf '[%3ds] %s\n' "$SECONDS" "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

target=${CARGO_TARGET_DIR:-$repo/target}
installed=$(dirname "$(realpath -m "$(command -v kube-store || echo "$target/none/kube-store")")")

# The directory of the programs: KEELSON_BIN, else the most recent build of this tree, else an installed package.
binaries() {
    local found=$target/local
    [ ! "$target/release/kubeadm" -nt "$found/kubeadm" ] || found=$target/release
    [ -x "$found/kubeadm" ] || [ ! -x "$installed/keelson-supervisor" ] || found=$installed
    printf '%s\n' "${KEELSON_BIN:-$found}"
}

# Waits until a command succeeds: wait_for SECONDS WHAT COMMAND...
wait_for() {
    local limit=$1 what=$2 end
    shift 2
    end=$((SECONDS + limit))
    until "$@" > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || fail "$what: timed out after $limit s; logs are in $dir/log"
        sleep 0.1
    done
}

# Whether the cluster's supervisor runs. After a reboot, its number may be another process's.
supervisor_runs() { [ -s "$dir/run/supervisor.pid" ] && grep -qsF "$dir/run" "/proc/$(cat "$dir/run/supervisor.pid")/cmdline"; }

# Whether no component has a path of this cluster on its command line (one that ended and waits to be reaped has none).
# A user's kubectl or pager may have one too.
all_ended() {
    local proc
    for proc in /proc/[0-9]*; do
        grep -qsE '^(containerd|runc|crun|keelson-|kube-|kubelet|kubeadm|cluster-dns|cloud-control)' "$proc/comm" || continue
        ! { tr '\0' ' ' < "$proc/cmdline"; } 2> /dev/null | grep -qF "$dir/" || return 1
    done
}

# Whether another directory's node runs in this network namespace.
other_cluster_runs() {
    local proc conf
    for proc in /proc/[0-9]*; do
        if [ ! "$proc/ns/net" -ef /proc/self/ns/net ] || ! grep -qsx kubelet "$proc/comm"; then continue; fi
        conf=$({ tr '\0' '\n' < "$proc/cmdline"; } 2> /dev/null | sed -n 's/^--kubeconfig=//p')
        [ -z "$conf" ] || [ "${conf%/*}" -ef "$dir" ] || return 0
    done
    return 1
}

as_root() { [ "$(id -u)" = 0 ] || fail "run as root or with sudo: containers, mounts and nftables need it"; }
