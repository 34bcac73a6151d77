#!/usr/bin/env bash
# Process 1 of a node container: makes the container look like a machine, then becomes systemd.
# It runs at every start, so each step can be repeated.
set -euo pipefail
run=/run/keelson-node
warn() { echo "warning: $*" >&2; }
fail() { echo "error: $*" >&2; exit 1; }

[ $# = 0 ] || fail "this image takes no command: to run one, use --entrypoint"
[ $$ = 1 ] || fail "systemd must be process 1: start the container without --init and --pid"

# With the host's cgroup namespace, the paths in /proc would not match the mounted trees.
if [ -z "${KEELSON_OWN_CGROUPS:-}" ] && grep -qv ':/$' /proc/self/cgroup && unshare --cgroup true 2> /dev/null; then
    KEELSON_OWN_CGROUPS=yes exec unshare --cgroup "$0"
fi

mount_memory() {
    local path
    for path in /run:755 /tmp:1777; do
        mountpoint -q "${path%:*}" || mount -t tmpfs -o "mode=${path#*:}" tmpfs "${path%:*}" || return
    done
    mount --make-rshared /
}

# Mounts each hierarchy anew, with the container's group as its root.
mount_cgroups() {
    local at type options
    while read -r at type options; do
        [[ $at = /sys/fs/cgroup* ]] || continue
        umount --lazy "$at"
        mount -t "$type" -o "rw,${options#r[ow],}" cgroup "$at"
    done <<< "$(findmnt -rn -t cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS)"
}

# With cgroup v2, a group hands controllers to its children only while it has no process. Once it does so, the engine
# puts the processes of 'exec' beside process 1. Until then, each of them lands in the root and has to be moved.
delegate_controllers() {
    local root=/sys/fs/cgroup pid controllers _
    [ -e $root/cgroup.controllers ] || return 0
    read -ra controllers < $root/cgroup.controllers || true
    mkdir -p $root/init.scope
    for _ in {1..50}; do
        while read -r pid; do { echo "$pid" > $root/init.scope/cgroup.procs; } 2> /dev/null || true; done < $root/cgroup.procs
        ! { echo "${controllers[@]/#/+}" > $root/cgroup.subtree_control; } 2> /dev/null || return 0
    done
    warn "cannot enable the cgroup controllers ${controllers[*]}"
}

# A kubelet sets these, and no namespace covers them. A node must not decide whether its host panics.
shield_host() {
    local path
    for path in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}}; do
        [ -e "$path" ] || continue
        echo "$(< "$path")" > "$run/${path##*/}"
        mount --bind "$run/${path##*/}" "$path"
    done
    # A pod in a user namespace can mount /proc only if the node has an instance without such covered files.
    mkdir -p "$run/proc"
    mount -t proc proc "$run/proc" || warn "pods with hostUsers: false will not start"
}

# The firmware's UUID is the host's, so every node would report the same systemUUID.
set_identity() {
    local uuid=/sys/class/dmi/id/product_uuid
    [ -s /etc/machine-id ] || tr -d - < /proc/sys/kernel/random/uuid > /etc/machine-id
    [ -e $uuid ] || return 0
    sed -E 's/(.{8})(.{4})(.{4})(.{4})/\1-\2-\3-\4-/' /etc/machine-id > "$run/product_uuid"
    # As with /proc, pods in a user namespace need an instance without covered files.
    { mount --mkdir -t sysfs sysfs "$run/sys" && mount --bind "$run/product_uuid" $uuid; } ||
        warn "the node reports the host's system UUID"
}

prepare_network() {
    [ -d /proc/sys/net/bridge ] || modprobe br_netfilter 2> /dev/null ||
        warn "br_netfilter is missing: if the node stays NotReady, run 'modprobe br_netfilter' on the host"
    sysctl -q -p /usr/lib/sysctl.d/60-keelson.conf 2> /dev/null || warn "cannot enable IP forwarding"
}

# Docker's resolver listens on the node's loopback, which pods cannot reach. Give it the gateway's address too.
expose_docker_resolver() {
    local gateway protocol listener rules=''
    gateway=$(ip -4 -j route show default | jq -r '.[0].gateway // empty')
    [ -n "$gateway" ] || return
    for protocol in udp tcp; do
        read -r _ _ _ listener _ <<< "$(ss -Hln "--$protocol" src 127.0.0.11)"
        [ -n "$listener" ] || return
        rules+="ip daddr $gateway $protocol dport 53 dnat to $listener; "
    done
    nft -f - << RULES || return
table ip keelson-node-resolver {
    chain prerouting { type nat hook prerouting priority -110; $rules }
    chain output { type nat hook output priority -110; $rules }
    # The translation needs route_localnet, which must not open the loopback's other ports.
    chain guard { type filter hook prerouting priority -300; iif != lo ip daddr 127.0.0.0/8 drop; }
}
RULES
    sysctl -q net.ipv4.conf.all.route_localnet=1 || return
    sed -i "s/^nameserver 127\.0\.0\.11\$/nameserver $gateway/" "$run/resolv.conf"
}

# The engine's file is covered, not changed, so that the engine still updates it at the next start.
configure_resolver() {
    [ -e /etc/resolv.conf ] || return 0
    cp /etc/resolv.conf "$run/resolv.conf"
    if grep -qx 'nameserver 127\.0\.0\.11' /etc/resolv.conf; then
        expose_docker_resolver || warn "pods with dnsPolicy: Default cannot reach Docker's resolver"
    fi
    if [ -n "${KIND_DNS_SEARCH+set}" ]; then
        sed -i '/^search\b/d' "$run/resolv.conf"
        [ -z "$KIND_DNS_SEARCH" ] || echo "search $KIND_DNS_SEARCH" >> "$run/resolv.conf"
    fi
    cmp -s /etc/resolv.conf "$run/resolv.conf" || mount --bind "$run/resolv.conf" /etc/resolv.conf
}

supports_overlay() {
    local dir=/var/lib/keelson-node/overlay-test code=0
    mkdir -p "$dir"/{lower,upper,work,merged}
    unshare --mount mount -t overlay -o "lowerdir=$dir/lower,upperdir=$dir/upper,workdir=$dir/work" overlay "$dir/merged" \
        2> /dev/null || code=1
    rm -rf "$dir"
    return $code
}

# Only the first start writes the file, because kind patches it afterwards.
configure_containerd() {
    local config=/etc/containerd/config.toml snapshotter=${KIND_EXPERIMENTAL_CONTAINERD_SNAPSHOTTER:-} restricted=false
    grep -q @SNAPSHOTTER@ $config || return 0
    if [ -z "$snapshotter" ]; then
        if supports_overlay; then snapshotter=overlayfs; else snapshotter=native; fi
    fi
    case $snapshotter in overlayfs | native) ;; *) fail "unknown snapshotter $snapshotter: use overlayfs or native" ;; esac
    (echo -999 > /proc/self/oom_score_adj) 2> /dev/null || restricted=true
    sed -i "s/@SNAPSHOTTER@/$snapshotter/; s/@RESTRICTED@/$restricted/" $config
}

# Units do not inherit the container's environment.
pass_environment() {
    local name value
    for name in {HTTP,HTTPS,NO}_PROXY {http,https,no}_proxy; do
        value=${!name:-}
        [ -z "$value" ] || printf '%s="%s"\n' "$name" "${value//[\\\"\$\`]/\\&}"
    done | install -m 600 /dev/stdin "$run/proxy.env"
}

# kind sets no variable on every node, but it names them CLUSTER-control-plane, CLUSTER-worker2 and so on.
choose_role() {
    local role=cluster defaults=/etc/kubernetes/keelson-defaults.yaml
    [[ ! $HOSTNAME =~ -(control-plane|worker)[0-9]*$ ]] || role=kind
    case ${KEELSON_ROLE:-$role} in
        node) ;;
        # The user may have mounted other defaults.
        kind) [ -e $defaults ] || install -D -m 644 /kind/keelson-defaults.yaml $defaults ;;
        cluster) printf '%s' "${KEELSON_ADDONS:-}" > "$run/create-cluster" ;;
        *) fail "KEELSON_ROLE must be cluster, kind or node" ;;
    esac
}

# systemd closes its standard output, and there is a console only with --tty. Our units write to this file.
# The reader needs a session of its own, or it would be hung up when systemd releases the terminal.
relay_log() {
    install -m 600 /dev/null "$run/log"
    (trap '' HUP && exec setsid tail --follow --lines=+1 "$run/log") &
}

mount_memory 2> /dev/null || fail "a node needs a privileged container: add --privileged"
rm -rf "$run"
mkdir -p "$run" /var/lib/keelson-node
[ -z "${KEELSON_OWN_CGROUPS:-}" ] || mount_cgroups
delegate_controllers
set_identity
shield_host
prepare_network
configure_resolver
configure_containerd
pass_environment
choose_role
relay_log
target=multi-user.target
! /usr/lib/keelson-node/follow-address --needed || target=keelson-node-address.service
# kind waits for the status line of multi-user.target.
container=${container:-docker} exec /lib/systemd/systemd --show-status=true --unit=$target
