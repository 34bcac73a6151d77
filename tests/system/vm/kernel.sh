#!/usr/bin/env bash
# Runs a command under Debian's kernel, for tests that need modules which the host lacks. qemu emulates the machine in
# software, without a network card. It sees the host's files, and its writes stay in memory.
#   kernel.sh COMMAND...
# Needs qemu-system-x86, busybox and kmod. The kernel is cached in $KEELSON_KERNEL.
# While it computes, its clock counts a nanosecond per instruction, so slow emulation causes no timeouts.
set -euo pipefail
. "$(dirname "$(realpath "$0")")/../../../deploy/images/programs.sh"
kernel=${KEELSON_KERNEL:-/var/lib/keelson/kernel}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if ! compgen -G "$kernel/lib/modules/*/modules.dep" > /dev/null; then
    (cd "$work" && apt-get -qq download "$(apt-cache depends linux-image-amd64 | awk '/Depends/ { print $2; exit }')")
    mkdir -p "$kernel"
    dpkg --extract "$work"/*.deb "$kernel"
    depmod --basedir "$kernel" "$(basename "$kernel"/lib/modules/*)"
fi
version=$(basename "$kernel"/lib/modules/*)

mkdir -p "$work"/initrd/{modules,host,memory,new}
install_program busybox "$work/initrd" /
number=10
while read -r module; do
    cp "$module" "$work/initrd/modules/$((number++)).ko"
done < <(modprobe --dirname "$kernel" --set-version "$version" --show-depends --all virtio_pci 9pnet_virtio 9p overlay |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }')
cat > "$work/initrd/init" <<'INIT'
#!/busybox sh
for module in /modules/*; do /busybox insmod "$module"; done
/busybox mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
/busybox mount -t tmpfs memory /memory
/busybox mkdir /memory/upper /memory/work
/busybox mount -t overlay -o lowerdir=/host,upperdir=/memory/upper,workdir=/memory/work root /new
/busybox cp /command /new/command
exec /busybox switch_root /new /bin/bash /command
INIT
cat > "$work/initrd/command" <<COMMAND
export PATH=${PATH@Q} HOME=/root
# Unoptimized programs would take many seconds to parse all public CAs.
export SSL_CERT_FILE=$(find /etc/ssl/certs -name '*.pem' -print -quit)
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t cgroup2 cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mount --mkdir -t devpts pts /dev/pts
mount -t tmpfs run /run
mount --mkdir --bind ${kernel@Q}/lib/modules /lib/modules
ln -s /proc/self/fd /dev/fd
modprobe br_netfilter
cd ${PWD@Q} && ${*@Q} < /dev/null 2>&1 | cat
echo "exit status \${PIPESTATUS[0]}."
busybox reboot -f
COMMAND
chmod +x "$work/initrd/init"
(cd "$work/initrd" && find . | busybox cpio -o -H newc > ../initrd.img 2> /dev/null)

timeout --foreground "${KEELSON_VM_SECONDS:-3600}" qemu-system-x86_64 -accel tcg -cpu Westmere,+rdrand -m 3072 -icount shift=0 \
    -nic none -display none -no-reboot -serial stdio -kernel "$kernel/boot/vmlinuz-$version" -initrd "$work/initrd.img" \
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
    -append 'console=ttyS0 loglevel=1 panic=-1 mitigations=off apparmor=0 norandmaps cryptomgr.notests' < /dev/null |
    tee "$work/output"
grep -qF 'exit status 0.' "$work/output"
