# shellcheck shell=bash disable=SC2154
# Test machines in systemd-nspawn; sourced, not run. Expects: work (a directory), base (see base.sh), programs (a
# directory, which every machine has as /usr/local/bin). Optional: overlay_options, on_disk, KEELSON_PROFILES.
# Nothing of the host's is shared: the machines' bridge lies in a network namespace of its own, where the host's end is
# 10.98.7.254 and machine N is 10.98.7.N; their files are memory over the base; each has its own cgroups.
# Another KEELSON_MACHINES gives a suite other names for its network and cgroups, so that it can run twice at once.
machines_prefix=keelson${KEELSON_MACHINES:+-$(realpath -ms "$KEELSON_MACHINES" | cksum | cut -d' ' -f1)}
machines_netns=$machines_prefix-${work##*/} machines_bridge=machines0
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/profile.sh"
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../../deploy/lib/cgroups.sh"

# outside COMMAND...: runs a command in the machines' network, on no machine.
outside() { nsenter --net="/run/netns/$machines_netns" "$@"; }

machines_up() {
    profile_layers "${base:-}" > /dev/null
    machines_down
    # Machines cannot load kernel modules.
    modprobe -qa overlay br_netfilter nf_conntrack 2> /dev/null || true
    mkdir -p "$work"
    if [ -n "${on_disk:-}" ]; then
        mount --bind "$work" "$work"
    else
        mount -t tmpfs -o mode=755,size=8g keelson-machines "$work"
    fi
    ip netns add "$machines_netns"
    outside ip link set lo up
    outside ip link add $machines_bridge type bridge
    outside ip address add 10.98.7.254/24 dev $machines_bridge
    outside ip link set $machines_bridge up
    outside env work="$work" repo="$profiles_dir/../../.." bash -ec "$(profile network)"
}

# Removes the machines, their network and the programs beside them, also those of a run that was killed.
machines_down() {
    local pid
    for pid in "$work"/*.pid; do
        [ ! -e "$pid" ] || { pid=${pid##*/}; machine_off "${pid%.pid}"; }
    done
    # The namespace is asked too, because the ids of a killed run may belong to other processes by now.
    [ ! -e "$work/daemons" ] || ip netns pids "$machines_netns" | grep -xFf "$work/daemons" | xargs -r kill || true
    [ ! -e "/run/netns/$machines_netns" ] || ip netns del "$machines_netns"
    ! mountpoint -q "$work" || umount -R -l "$work"
    rm -rf "$work" "$work.programs"
}

# machine_create NAME N: a new machine, switched off.
machine_create() {
    local name=$1 number=$2 root=$work/$1
    mkdir -p "$root" "$work/$name.files"/{upper,work,containerd}
    mount -t overlay overlay "$root" \
        -o "lowerdir=$(profile_layers "$base"),upperdir=$work/$name.files/upper,workdir=$work/$name.files/work${overlay_options:+,$overlay_options}"
    echo "$number" > "$work/$name.files/number"
    echo "$name" > "$root/etc/hostname"
    printf '127.0.0.1 localhost\n10.98.7.%s %s\n' "$number" "$name" > "$root/etc/hosts"
    # Its kubelet sees this machine's disk, which others fill.
    mkdir -p "$root/etc/default"
    echo "KUBELET_EXTRA_ARGS='--eviction-hard=nodefs.available<0%'" > "$root/etc/default/kubelet"
    mkdir -p "$root/etc/systemd/network"
    printf '[Match]\nName=host0\n[Network]\nAddress=10.98.7.%s/24\nGateway=10.98.7.254\n' "$number" \
        > "$root/etc/systemd/network/10-host0.network"
    echo net.ipv4.ip_forward=1 > "$root/etc/sysctl.d/kubernetes.conf"
    ln -sf /lib/systemd/system/systemd-networkd.service "$root/etc/systemd/system/multi-user.target.wants/systemd-networkd.service"
    profile_files "$root" "$name" "$number"
}

# The directories of a machine's cgroups: one below this shell's own in every hierarchy. With cgroup v2 it is at the
# top, because a group with processes, such as this shell's, gives its children no controllers.
machine_cgroups() {
    local controllers path tree
    if is_cgroup_v2; then echo "/sys/fs/cgroup/$machines_netns-$1"; return 0; fi
    while IFS=: read -r _ controllers path; do
        tree=/sys/fs/cgroup/${controllers#name=}
        if [ -z "$controllers" ] && [ -d /sys/fs/cgroup/unified ]; then tree=/sys/fs/cgroup/unified; fi
        [ ! -d "$tree" ] || echo "${tree%/}${path%/}/$machines_netns-$1"
    done < /proc/self/cgroup
}

enter_machine_cgroups() {
    local dir file
    if is_cgroup_v2; then
        # Otherwise systemd-nspawn guesses from the machine's files, and may give it cgroup v1 without controllers.
        export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
        # With --keep-unit it moves on to a child group and enables the controllers, so it must be alone here.
        enter_cgroups "$machines_netns-$1"
        return
    fi
    for dir in $(machine_cgroups "$1"); do
        mkdir -p "$dir"
        # A cpuset of cgroup v1 takes no process before it has CPUs.
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$dir/$file" ] || [ -s "$dir/cgroup.controllers" ] || cat "$dir/../$file" > "$dir/$file"
        done
        echo "$BASHPID" > "$dir/cgroup.procs"
    done
}

# machine_boot NAME: switches a machine on; returns once systemd has started the container runtime.
machine_boot() {
    local name=$1 end options link ready
    mapfile -t options <<< "$(profile nspawn)"
    [ -n "${options[0]}" ] || options=()
    # After a power cut, the kernel may not have removed the old links yet.
    for link in {vb,vx}-"$name"; do outside ip link delete "$link" 2> /dev/null || true; done
    (
        enter_machine_cgroups "$name"
        exec setsid nsenter --net="/run/netns/$machines_netns" systemd-nspawn --quiet --boot --register=no --keep-unit \
            --machine="$name" --directory="$work/$name" --network-bridge=$machines_bridge --capability=all \
            --system-call-filter='@mount @keyring bpf' --console=read-only --bind-ro="$programs:/usr/local/bin" \
            --bind="$work/$name.files/containerd:/var/lib/containerd" "${options[@]//NAME/$name}"
    ) >> "$work/$name.console" 2>&1 < /dev/null &
    echo $! > "$work/$name.pid"
    disown
    end=$((SECONDS + 60))
    until machine "$name" systemctl is-active containerd.service > /dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { report_failure "machine $name did not boot" "$(tail -20 "$work/$name.console")"; return 1; }
        sleep 0.2
    done
    outside env name="$name" bash -ec "$(profile link)"
    ready=$(profile ready)
    [ -z "$ready" ] || poll=0.2 until_true 60 "machine $name is ready" machine "$name" sh -ec "$ready"
}

# The process number 1 of a machine, as the host numbers it.
machine_leader() {
    local nspawn child
    nspawn=$(cat "$work/$1.pid")
    for child in $(cat /proc/"$nspawn"/task/*/children 2> /dev/null); do
        if [ "$(cat /proc/"$child"/comm)" = systemd ]; then echo "$child"; return 0; fi
    done
    return 1
}

# machine NAME COMMAND...: runs a command inside.
machine() {
    local leader files=$work/$1.files
    leader=$(machine_leader "$1") || { echo "machine $1 is not running" >&2; return 1; }
    shift
    if [ -n "${KEELSON_PROFILES:-}" ]; then
        # shellcheck disable=SC2046
        case $(printf '<%s>' "$@") in
            *'<kubeadm><init>'* | *'<kubeadm><join>'* | *'<kubeadm><restore>'*)
                set -- $(profile environment) "$@" $(profile flags | sed "s/NUMBER/$(< "$files/number")/")
                ;;
            *) set -- $(profile environment) "$@" ;;
        esac
    fi
    nsenter --target "$leader" --mount --uts --ipc --net --pid --root --wd -- \
        env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root "$@"
}

# machine_off NAME: as if the power were cut.
machine_off() {
    local leader
    if leader=$(machine_leader "$1"); then kill -KILL "$leader" "$(cat "$work/$1.pid")" 2> /dev/null || true; fi
    machine_thaw "$1"
    machine_ended "$1"
}

machine_power_cycle() { machine_off "$1"; machine_boot "$1"; }

# set_freezer NAME V1_STATE V2_STATE
set_freezer() {
    local dir
    for dir in $(machine_cgroups "$1"); do
        if [ -e "$dir/freezer.state" ]; then echo "$2" > "$dir/freezer.state"; return 0; fi
        if [ -e "$dir/cgroup.freeze" ]; then echo "$3" > "$dir/cgroup.freeze"; return 0; fi
    done
}

# A frozen machine runs no process, but its kernel still accepts connections.
machine_freeze() { set_freezer "$1" FROZEN 1; }
machine_thaw() { set_freezer "$1" THAWED 0; }

# A disconnected machine keeps its link, but no packet gets through.
machine_disconnect() { outside ip link set "vb-$1" nomaster; }
machine_connect() { outside ip link set "vb-$1" master $machines_bridge; }

# machine_shutdown NAME: an orderly end.
machine_shutdown() {
    machine "$1" systemctl --no-block poweroff
    machine_ended "$1"
}

# Waits until nothing of a machine runs, and removes its cgroups.
machine_ended() {
    local end=$((SECONDS + 60)) dirs left
    dirs=$(machine_cgroups "$1")
    while :; do
        left=$(for dir in $dirs; do find "$dir" -depth -type d ! -exec rmdir {} \; -print 2> /dev/null || true; done)
        [ -n "$left" ] || ! kill -0 "$(cat "$work/$1.pid")" 2> /dev/null || left=its-process
        [ -n "$left" ] || return 0
        [ "$SECONDS" -lt "$end" ] || { report_failure "machine $1 did not end: ${left:0:300}"; return 1; }
        sleep 0.1
    done
}
