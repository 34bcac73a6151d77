#!/usr/bin/env bash
# Installs the Debian package on stock Debian 12 with its own kernel and cgroup v2, and runs a script there as root.
# qemu emulates the machine in software, without a network card. The exit status is the script's.
#   run.sh [BIN_DIR [SCRIPT]]      defaults: target/release and stock-host.sh
#   run.sh --blank [BIN_DIR]       first-steps.sh, on a machine without kubectl and the extra packages
# Use release binaries: emulated debug builds miss their timeouts.
# Needs debootstrap, qemu-system-x86 and kubectl. The root file system is cached in $KEELSON_VM.
# KEELSON_VM_PACKAGES replaces the extra Debian packages (docker.io and two mkfs). The files in KEELSON_VM_FILES appear in /test.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
repo=$here/../..
blank=no
if [ "${1:-}" = --blank ]; then
    blank=yes KEELSON_VM_PACKAGES='' KEELSON_VM=${KEELSON_VM:-/var/lib/keelson/vm-blank}
    set -- "${2:-}" "$here/first-steps.sh"
fi
bin=${1:-${CARGO_TARGET_DIR:-$repo/target}/release} script=${2:-$here/stock-host.sh}
base=${KEELSON_VM:-/var/lib/keelson/vm}
for program in qemu-system-x86_64 kubectl; do
    command -v $program > /dev/null || { echo "$program is missing" >&2; exit 1; }
done

read -ra packages <<< "${KEELSON_VM_PACKAGES-docker.io e2fsprogs xfsprogs}"
"$here/../machines/debian.sh" "$base" udev linux-image-cloud-amd64 systemd-resolved curl "${packages[@]}"
work=$(mktemp -d "$base.XXXXXX")
trap 'rm -rf "$work"' EXIT
root=$work/root
cp -al "$base" "$root"
"$repo/deploy/package/build.sh" --bin-dir "$bin" --out "$root/test" --format deb --no-compress > /dev/null
"$repo/deploy/images/build.sh" "$root/test"
if [ $blank = yes ]; then
    # shellcheck source=tests/machines/manual.sh
    . "$here/../machines/manual.sh"
    own_image "$root/test/web.tar" app:1 > "$root/test/app.tar"
    install -m 644 "$here/../machines/manual.sh" "$repo/README.md" "$root/test/"
else
    install "$(command -v kubectl)" "$root/usr/local/bin/kubectl"
fi
install "$script" "$root/test/script"
install -m 644 "$here/../machines/assert.sh" "$here/init.yaml" "$root/test/"
install -m 644 "$here/test.service" "$root/etc/systemd/system/"
[ -z "${KEELSON_VM_FILES:-}" ] || cp -r "$KEELSON_VM_FILES/." "$root/test/"
rm -f "$root/etc/hostname"
mkfs.ext4 -q -d "$root" "$work/disk" 8G > /dev/null

# A CPU model without AVX, which is slow to emulate.
timeout "${KEELSON_VM_SECONDS:-1800}" qemu-system-x86_64 -accel tcg -cpu Westmere,+rdrand -smp 2 -m 3072 -nic none -display none \
    -no-reboot -serial null -serial stdio -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" \
    -kernel "$base"/boot/vmlinuz-* -initrd "$base"/boot/initrd.img-* \
    -append 'root=/dev/vda rw quiet mitigations=off systemd.hostname=node1 systemd.wants=test.service' < /dev/null |
    tee "$work/output"
grep -q '^result: success' "$work/output"
