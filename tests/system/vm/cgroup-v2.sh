#!/usr/bin/env bash
# Runs the suites first-steps and local-nodes, with their usual harness, on an emulated host with systemd and cgroup v2.
#   cgroup-v2.sh BIN_DIR      optimized programs; see run.sh
set -euo pipefail

if [ "$0" = /test/script ]; then
    cd /test
    test -e /sys/fs/cgroup/cgroup.controllers
    # qemu reuses its translations only for code at the same address.
    sysctl -q kernel.randomize_va_space=0
    # Its unit makes systemd enable every controller, which the harness must do by itself.
    systemctl stop containerd
    for name in repo bin base kubectl; do mkdir $name && tar --numeric-owner -C $name -xf $name.tar; done
    # The scripts look for the machines' base system and the cached kubectl in these.
    export KEELSON_MACHINES=/test CARGO_TARGET_DIR=/test KEELSON_BIN=/test/bin
    repo/tests/system/machines/first-steps.sh /test/bin
    exec repo/tests/system/local-nodes.sh
fi

here=$(dirname "$(realpath "$0")")
repo=$here/../../.. bin=${1:?usage: cgroup-v2.sh BIN_DIR} base=${KEELSON_MACHINES:-/var/lib/keelson/machines}/base
KEELSON_BASE_PACKAGES='' "$here/../machines/base.sh" "$base"
kubectl=$("$repo/deploy/kubectl/fetch.sh" amd64)
files=$(mktemp -d "${base%/*}/cgroup-v2.XXXXXX")
trap 'rm -rf "$files"' EXIT
git -C "$repo" ls-files -z | tar -C "$repo" --null -T - -cf "$files/repo.tar"
(cd "$bin" && find . -maxdepth 1 ! -type d -executable | tar -T - -cf -) > "$files/bin.tar"
tar -C "$base" -cf "$files/base.tar" .
tar -C "${kubectl%/*/*}" -cf "$files/kubectl.tar" "$(basename "${kubectl%/*}")"

# The machine's clock counts instructions, so the suites keep their time limits.
export KEELSON_VM_OPTIONS="-smp 1 -icount shift=0 ${KEELSON_VM_OPTIONS:-}"
export KEELSON_VM=${KEELSON_VM:-/var/lib/keelson/vm-harness} KEELSON_VM_SECONDS=${KEELSON_VM_SECONDS:-7200}
KEELSON_VM_PACKAGES='busybox-static gcc libc6-dev systemd-container unzip zstd' KEELSON_VM_FILES=$files \
    "$here/run.sh" "$bin" "$here/cgroup-v2.sh"
