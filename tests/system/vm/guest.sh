# shellcheck shell=bash disable=SC2154
# Emulated machines beside those of systemd-nspawn; sourced in place of cluster.sh, not run.
# Each has Debian's kernel, cgroup v2 and one CPU. Optional: guest_arch, guest_memory_mib, kernel_options, qemu_options.
# Needs qemu-system-x86 or qemu-system-arm, openssh-client, e2fsprogs and kmod.
vm=$(dirname "$(realpath "${BASH_SOURCE[0]}")") on_disk=yes
. "$vm/../machines/cluster.sh"
: "${guest_arch:=amd64}"
guest_cache=$state/guest-$guest_arch overlay_options=volatile
# The machine that these functions act on. Set both for a call to act on another one.
guest_name=vm guest_address=10.98.7.2

# guest_download DIR PACKAGE...: Debian's packages for the guest's architecture.
guest_download() { mkdir -p "$1" && (cd "$1" && guest_apt apt-get download "${@:2}"); }

guest_apt() {
    "$1" -qq -o "APT::Architecture=$guest_arch" -o "APT::Architectures=$guest_arch" -o "Dir::State::lists=$guest_cache/lists" \
        -o Dir::State::status=/dev/null -o "Dir::Cache=$guest_cache" -o APT::Sandbox::User=root "${@:2}"
}

# The cloud kernel has NVMe and ext4 built in, so it needs no initrd.
fetch_kernel() (
    new=$guest_cache/new
    flock 9
    [ ! -d "$guest_cache/kernel" ] || return 0
    rm -rf "$new"
    mkdir -p "$guest_cache/lists/partial"
    guest_apt apt-get update
    guest_download "$new" "$(guest_apt apt-cache depends "linux-image-cloud-$guest_arch" | awk '/Depends/ { print $2 }')"
    dpkg --extract "$new"/*.deb "$new"
    depmod --basedir "$new" "$(basename "$new"/lib/modules/*)"
    mv "$new" "$guest_cache/kernel"
) 9> "$guest_cache.lock"

# guest_layers [PACKAGE...]: the value of `base` with which to create the machine. `release` names another than Debian 12.
guest_layers() {
    local layer
    if [ -n "${release:-}" ]; then
        SUITE=$release "$here/debian.sh" "$base-$release" udev openssh-server "$@" && echo "$base-$release"
        return
    fi
    layer=$("$here/layer.sh" "$base" udev openssh-server "$@") && echo "$layer:$base"
}

# guest_create N LAYERS DEB: a machine with Keelson's package. Its scripts run natively, because they compile the SELinux
# policy, which would take minutes under emulation.
guest_create() {
    base=$2 machine_create "$guest_name" "$1"
    cp "$3" "$work/$guest_name/keelson.deb"
    quietly in_guest_root sh -c 'dpkg -i keelson.deb && rm keelson.deb'
}

# Runs a command natively in the machine's files. Without /sys, it cannot load a security policy into the host's kernel.
in_guest_root() { unshare --net --pid --fork --mount-proc --root "$work/$guest_name" "$@"; }

# Makes the files of the machine, which must be switched off, into a disk. LAST_COMMAND runs in the finished tree.
# guest_make_disk [LAST_COMMAND]
guest_make_disk() {
    local root=$work/$guest_name
    fetch_kernel
    cp -a "$guest_cache/kernel/lib/modules" "$root/usr/lib/"
    cp -a "$work/$guest_name.files/containerd" "$root/var/lib/"
    rm -rf "$root/etc/systemd/system/containerd.service.d" "$work/$guest_name.pid"
    printf '[Match]\nDriver=virtio_net\n[Link]\nName=host0\n' > "$root/etc/systemd/network/10-host0.link"
    printf 'DefaultTimeoutStartSec=10min\n' >> "$root/etc/systemd/system.conf"
    ssh-keygen -q -t ed25519 -N '' -f "$work/$guest_name.key"
    install -D -m 600 "$work/$guest_name.key.pub" "$root/root/.ssh/authorized_keys"
    quietly systemd-machine-id-setup --root "$root"
    # Its card appears late. Without this, network-online.target would not wait for the address.
    quietly systemctl --root "$root" enable systemd-networkd-wait-online.service
    quietly systemctl --root "$root" mask {getty,timers}.target e2scrub_reap.service
    [ -z "${1:-}" ] || quietly in_guest_root sh -ec "$1"
    quietly mkfs.ext4 -d "$root" "$work/$guest_name.disk" 8G
    umount "$root"
    rm -r "$work/$guest_name.files"
    outside ip tuntap add "tap-$guest_name" mode tap
    outside ip link set "tap-$guest_name" master "$machines_bridge" up
}

guest_boot() {
    local qemu console
    # CPU models without AVX and pointer authentication, which are slow to emulate.
    case $guest_arch in
        amd64) qemu=(qemu-system-x86_64 -cpu 'Westmere,+rdrand') console=ttyS0 ;;
        arm64) qemu=(qemu-system-aarch64 -cpu cortex-a72 -machine virt) console=ttyAMA0 ;;
    esac
    outside "${qemu[@]}" "${qemu_options[@]}" -accel tcg -m "${guest_memory_mib:-2560}" -display none -no-reboot -daemonize \
        -pidfile "$work/$guest_name.qemu" -serial "file:$work/$guest_name.console" -device virtio-rng-pci \
        -netdev "tap,id=lan,ifname=tap-$guest_name,script=no,downscript=no" \
        -device "virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:00:$(printf %02x "${guest_address##*.}")" \
        -drive "file=$work/$guest_name.disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=1 \
        -kernel "$guest_cache"/kernel/boot/vmlinuz-* -append "systemd.ssh_auto=no root=/dev/nvme0n1 rootwait rw console=$console quiet panic=-1 \
            nvme_core.io_timeout=600 mitigations=off norandmaps cryptomgr.notests no_timer_check tsc=reliable ${kernel_options:-apparmor=0}"
    poll=5 until_true 900 "the emulated machine has booted" guest systemctl is-active containerd ||
        { tail -n 30 "$work/$guest_name.console" >&2; return 1; }
}

# guest COMMAND...: runs it in a login session of root.
guest() {
    outside ssh -F none -i "$work/$guest_name.key" -o BatchMode=yes -o StrictHostKeyChecking=accept-new -o LogLevel=error \
        -o "UserKnownHostsFile=$work/$guest_name.known" -o KexAlgorithms=curve25519-sha256 \
        -o ConnectTimeout=60 -o ServerAliveInterval=60 \
        -o ControlMaster=auto -o "ControlPath=$work/$guest_name.ssh" -o ControlPersist=yes "root@$guest_address" "${*@Q}"
}

guest_reboot() {
    # The connection may end before the command does.
    guest systemctl --no-block reboot || true
    until_true 600 "the emulated machine has shut down" test ! -e "$work/$guest_name.qemu"
    guest_off
    guest_boot
}

guest_off() {
    [ ! -S "$work/$guest_name.ssh" ] || ssh -q -F none -S "$work/$guest_name.ssh" -O exit vm || true
    [ ! -e "$work/$guest_name.qemu" ] || pkill --pidfile "$work/$guest_name.qemu" qemu-system || true
}

no_guest_unit_crashed() { absent guest journalctl --quiet --grep '^(k|cluster-|cloud-).*Scheduled restart job' _PID=1; }

# machines_down removes the emulated machines too. After a failure, which steps.sh has in `code`, it prints their logs first.
eval "nspawn_$(declare -f machines_down)"
machines_down() {
    local file guest_name
    for file in "$work"/*.disk; do
        guest_name=$(basename "$file" .disk)
        # The shared connection reaches the machine, whatever its address.
        if [ "${code:-0}" != 0 ] && [ -S "$work/$guest_name.ssh" ]; then guest journalctl --no-pager -n 80 || true; fi
        guest_off
    done
    nspawn_machines_down
}
