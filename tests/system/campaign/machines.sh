#!/usr/bin/env bash
# The campaign's access to its machines: runs one function of this file or of tests/system/machines.
#   machines.sh CLUSTER FUNCTION [ARGUMENT...]
set -euo pipefail
suite=$1
. "$(dirname "$(realpath "$0")")/../machines/cluster.sh"
campaign=$here/../campaign

work_directory() { echo "$work"; }
network_namespace() { echo "/run/netns/$machines_netns"; }

# prepare_image PACKAGE|BIN_DIR: installs the package in a layer that all machines share.
prepare_image() {
    local bin=$1 root=$work/image
    if [ -d "$bin" ]; then
        prepare deb
    else
        prepare_machines
        install -D -m 644 "$bin" "$programs/packages/keelson.deb"
    fi
    mkdir "$root" "$root".{upper,work}
    mount -t overlay overlay "$root" -o "lowerdir=$base,upperdir=$root.upper,workdir=$root.work"
    cp "$programs"/packages/*.deb "$root/package.deb"
    quietly chroot "$root" dpkg -i /package.deb
    rm "$root/package.deb"
    cp "$campaign/cluster.yaml" "$root/root/"
    fake_clocks "$root"
    umount "$root"
}

# Keelson's programs add the seconds in /etc/clock-offset to the time of day. The host's clock never changes.
fake_clocks() {
    local unit
    cp /usr/lib/*/faketime/libfaketimeMT.so.1 "$1/usr/lib/" || { echo "install libfaketime" >&2; return 1; }
    echo +0 > "$1/etc/clock-offset"
    printf '%s\n' LD_PRELOAD=/usr/lib/libfaketimeMT.so.1 FAKETIME_TIMESTAMP_FILE=/etc/clock-offset \
        FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 FAKETIME_DISABLE_SHM=1 > "$1/etc/clock.env"
    for unit in kube- keelson- kubelet cluster-dns; do
        mkdir -p "$1/usr/lib/systemd/system/$unit.service.d"
        printf '[Service]\nEnvironmentFile=/etc/clock.env\n' > "$1/usr/lib/systemd/system/$unit.service.d/clock.conf"
    done
}

# set_clock NAME SECONDS. Written in place, which works on a full disk and never leaves the file empty.
set_clock() { printf '%+011d\n' "$2" 1<> "$work/$1/etc/clock-offset"; }

# add_machine NAME N: a running machine with a disk of its own.
add_machine() {
    mkdir "$work/$1.files"
    mount -t tmpfs -o mode=755,size=4g disk "$work/$1.files"
    # With metacopy, kubeadm's hard links do not copy the programs out of the shared layer.
    base=$work/image.upper:$base overlay_options=metacopy=on machine_create "$1" "$2"
    set_clock "$1" 0
    machine_boot "$1"
    import_image "$1" web
}

# on NAME COMMAND...: runs a command that has the machine's clock and freezes with it.
on() {
    local dir clock
    for dir in $(machine_cgroups "$1"); do
        if [ -e "$dir/freezer.state" ]; then echo $$ > "$dir/cgroup.procs"; break; fi
        if [ -e "$dir/cgroup.freeze" ]; then mkdir -p "$dir/commands"; echo $$ > "$dir/commands/cgroup.procs"; break; fi
    done
    mapfile -t clock < "$work/$1/etc/clock.env"
    machine "$1" "${clock[@]}" "${@:2}"
}

init_cluster() {
    on "$1" kubeadm init --config /root/cluster.yaml --addons none --token $token \
        --upload-certs --certificate-key "$key"
    use_admin_of "$1"
}

server_on() { awk -v name="$1" '$2 == name { print $1 ":6443" }' "$work/$1/etc/hosts"; }

# add_worker NAME CONTROL_NODE [FLAG...]
add_worker() { on "$1" kubeadm join "$(server_on "$2")" --token $token --discovery-token-unsafe-skip-ca-verification "${@:3}"; }
add_control_node() { add_worker "$1" "$2" --control-plane --certificate-key "$key"; }

# delete_node NAME CONTROL_NODE
delete_node() { k --server "https://$(server_on "$2")" --request-timeout=10s delete node "$1" --ignore-not-found --wait=false; }

deploy_workload() { until_true 60 "the workload is created" k apply -f "$campaign/workload.yaml"; }
install_package() { machine "$1" sh -c 'dpkg -i /usr/local/bin/packages/*.deb'; }
back_up() { on "$1" kubeadm backup "/root/backup-${EPOCHREALTIME/./}.tar"; }

# recent_log NAME UNIT
recent_log() { machine "$1" journalctl --no-pager -o cat -u "$2" --since=-30s -n 15; }

reaches_api_and_pods() {
    nsenter --net --target "$(machine_leader "$1")" curl --noproxy '*' -ksSf --fail-early --max-time 4 \
        https://127.0.0.1:6444/readyz http://10.96.0.20/hostname
}

# signal_unit NAME UNIT SIGNAL. An operation may be restarting the unit.
signal_unit() { until_true 120 "$2 got SIG$3" machine "$1" systemctl kill --kill-whom=main -s "$3" "$2"; }

# drop_packets TABLE RULES: filters the packets between machines.
drop_packets() {
    printf 'table bridge %s {\nchain forward {\ntype filter hook forward priority 0\n%s\n}\n}\n' "$1" "$2" | outside nft -f -
}

pass_packets() { outside nft delete table bridge "$1"; }

# Shrinks the disk to what it holds, and fills the rest.
fill_disk() {
    local disk=$work/$1.files
    mount -o "remount,size=$(($(df -k --output=used "$disk" | tail -n 1) + 32768))k" "$disk"
    fails_with 'No space left' dd if=/dev/zero of="$disk/filler" bs=64k
}

free_disk() {
    mount -o remount,size=4g "$work/$1.files"
    rm "$work/$1.files/filler"
}

# change_address NAME OLD NEW
change_address() {
    sed -i "s/${2//./\\.}\b/$3/" "$work/$1/etc/hosts" "$work/$1/etc/systemd/network/10-host0.network"
    machine "$1" networkctl reload
    until_true 60 "$1 has the address $3" shows "src $3 " machine "$1" ip route get 10.98.7.254
}

# crash_unit NAME UNIT: kills a unit and leaves it stopped.
crash_unit() {
    # The unit may be between two restarts, with no process to signal.
    machine "$1" sh -c "systemctl kill -s STOP $2; systemctl stop --no-block $2; systemctl kill -s KILL $2; systemctl stop $2"
}

# save_logs NAME DIRECTORY: also for a machine that is off or frozen.
save_logs() {
    cp "$work/$1.console" "$2/"
    chroot "$work/$1" journalctl --directory /var/log/journal --no-pager -o short-precise > "$2/$1.log"
}

"${@:2}"
