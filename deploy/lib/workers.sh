# shellcheck shell=bash disable=SC2154
# The workers of the local cluster and their network; sourced after local.sh, not run.
#
# Each worker has its own namespaces, cgroups and containerd, and its files in DIR/nodes/worker-N. In the /24 of
# DIR/nodes/subnet, this machine is .1 and worker N is .(N+1). The switch is a bridge in a namespace of its own, so that
# traffic between workers does not pass this machine's packet filters.
. "$repo/deploy/lib/cgroups.sh"
lan=keelson-lan

# The names of the workers, running or not.
workers() { find "$dir/nodes" -mindepth 1 -maxdepth 1 -name 'worker-*' -printf '%f\n' 2> /dev/null | sort -V || true; }
has_lan() { [ -s "$dir/nodes/subnet" ]; }
# lan_address N
lan_address() { sed "s|0/24\$|$1|" "$dir/nodes/subnet"; }
worker_address() { lan_address $((${1#worker-} + 1)); }

# forwarding_rules ACTION: Docker and firewalls make iptables drop the packets that it would forward.
forwarding_rules() {
    iptables -w "$1" FORWARD -i $lan -j ACCEPT &&
        iptables -w "$1" FORWARD -o $lan -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
}

lan_up() {
    [ ! -e /sys/class/net/$lan ] || [ ! -e /run/netns/$lan ] || return 0
    lan_down
    ip netns add $lan
    ip -n $lan link add switch up type bridge
    ip link add $lan type veth peer name host netns $lan
    ip -n $lan link set host master switch up
    ip address add "$(lan_address 1)/24" dev $lan
    ip link set $lan up
    nft -f - << RULES
table ip $lan {
    chain postrouting {
        type nat hook postrouting priority srcnat + 10
        iifname $lan ip saddr $(cat "$dir/nodes/subnet") oifname != $lan masquerade
    }
}
RULES
    if [[ $(iptables -w -S FORWARD 2> /dev/null) = '-P FORWARD DROP'* ]]; then forwarding_rules -I; fi
}

lan_down() {
    forwarding_rules -D 2> /dev/null || true
    nft delete table ip $lan 2> /dev/null || true
    [ ! -e /sys/class/net/$lan ] || ip link delete $lan
    [ ! -e /run/netns/$lan ] || ip netns delete $lan
}

# Prints the worker's process 1 as this machine numbers it; fails if the worker is not running.
worker_pid() {
    local parent pid
    parent=$(cat "$dir/nodes/$1/run/unshare.pid" 2> /dev/null) || return
    # After a reboot, the number may be another process's.
    grep -qszxF "$dir/nodes/$1" "/proc/$parent/cmdline" || return
    pid=$(grep -lsx "PPid:.$parent" /proc/[0-9]*/status | cut -d/ -f3)
    [ -n "$pid" ] && echo "$pid"
}

# on_worker NAME COMMAND...
on_worker() (
    pid=$(worker_pid "$1") || fail "$1 is not running: run 'deploy/node.sh start $1'"
    enter_cgroups "keelson-$1"
    exec nsenter --target "$pid" --mount --uts --net --pid --cgroup --wd="$PWD" -- "${@:2}"
)

# Switches a worker on. One that has joined also starts its components.
start_worker() {
    local home=$dir/nodes/$1 netns=keelson-$1
    ! worker_pid "$1" > /dev/null || return 0
    stop_worker "$1"
    mkdir -p "$home"/{run,log}
    ip netns add "$netns"
    ip -n $lan link add "$1" type veth peer name eth0 netns "$netns"
    ip -n $lan link set "$1" master switch up
    ip -n "$netns" -batch - << LINK
link set lo up
link set eth0 address $(printf '02:6b:65:65:6c:%02x' "${1#worker-}") up
address add $(worker_address "$1")/24 dev eth0
route add default via $(lan_address 1)
LINK
    setsid nsenter --net="/run/netns/$netns" unshare --mount --uts --pid --kill-child --mount-proc \
        "$repo/deploy/lib/worker-init.sh" "$home" < /dev/null >> "$home/log/init.log" 2>&1 &
    echo $! > "$home/run/unshare.pid"
    disown
    dir=$home wait_for 60 "$1 starts" test -e "$home/run/ready"
    has_joined "$1" || return 0
    on_worker "$1" "$bin/keelson-supervisor" start --units="$home/units" --run-dir="$home/run" --log-dir="$home/log"
}

has_joined() { grep -qs '"unfinished": null' "$dir/nodes/$1/keelson-node.json"; }

# Cuts a worker's power: its processes, mounts and rules end at once. Its files stay.
stop_worker() {
    local pid
    # First the link, or the kernel would close the worker's connections in an orderly way.
    ip -n $lan link delete "$1" 2> /dev/null || true
    if pid=$(worker_pid "$1"); then kill -KILL "$pid"; fi
    wait_for 60 "the processes of $1 end" remove_cgroups "keelson-$1"
    [ ! -e "/run/netns/keelson-$1" ] || ip netns delete "keelson-$1"
    rm -rf --one-file-system "$dir/nodes/$1/run"
}
