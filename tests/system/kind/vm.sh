#!/usr/bin/env bash
# Runs the steps of run.sh with Debian's Docker, on an emulated machine with systemd and cgroup v2.
#   tests/system/kind/vm.sh BIN_DIR      STEPS and KIND are those of run.sh; see also ../vm/run.sh
set -euo pipefail
here=$(dirname "$(realpath "$0")")
kept=${KEELSON_MACHINES:-/var/lib/keelson/machines}/kind
"$here/run.sh" "${1:?usage: vm.sh BIN_DIR}" --build

files=$kept/vm-files
rm -rf "$files" && mkdir -p "$files"/{state/kind,tests/system/machines}
trap 'rm -rf "$files"' EXIT
cp -al "$kept"/{packages,images} "$files/state/kind/"
cp -r "$here" "$files/tests/system/"
cp "$here"/../machines/{assert,steps}.sh "$files/tests/system/machines/"
cp "${KIND:-$("$here/../../harness/reference/fetch.sh" kind)/kind}" "$files/kind"
cp "$("$here/../../harness/reference/fetch.sh" docker-registry)/docker-registry" "$files/registry"
cat > "$files/guest" << GUEST
#!/bin/sh -e
test -e /sys/fs/cgroup/cgroup.controllers
# qemu reuses its translations only for code at the same address.
sysctl -q kernel.randomize_va_space=0
systemctl stop docker.socket docker.service
export ENGINE=docker KIND=/test/kind REGISTRY=/test/registry KEELSON_MACHINES=/test/state POLL=2
export STEPS='${STEPS:-one_node lone_container three_nodes}'
exec /test/tests/system/kind/run.sh /test --isolated
GUEST

# kind gives a node 30 s to boot, so the machine's clock counts instructions. The UUID is the one that nodes must not share.
export KEELSON_VM_OPTIONS="-smp 1 -icount shift=0 -uuid 11111111-2222-4333-8444-555555555555 ${KEELSON_VM_OPTIONS:-}"
export KEELSON_VM=${KEELSON_VM:-/var/lib/keelson/vm-kind} KEELSON_VM_SECONDS=${KEELSON_VM_SECONDS:-7200}
KEELSON_VM_PACKAGES='apparmor docker.io jq' KEELSON_VM_FILES=$files "$here/../vm/run.sh" "$1" "$files/guest"
