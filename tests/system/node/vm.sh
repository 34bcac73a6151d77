#!/usr/bin/env bash
# Tests the node features that need a machine of their own: NFS, iSCSI, huge pages, exclusive CPUs and shutdown.
#   tests/system/node/vm.sh [BIN_DIR]      see ../vm/run.sh
set -euo pipefail
here=$(dirname "$(realpath "$0")")
export KEELSON_VM=${KEELSON_VM:-/var/lib/keelson/vm-node} KEELSON_VM_FILES=$here KEELSON_VM_SECONDS=${KEELSON_VM_SECONDS:-3600}
export KEELSON_VM_PACKAGES="nfs-kernel-server tgt open-iscsi xfsprogs multipath-tools"
exec "$here/../vm/run.sh" "${1:-}" "$here/guest.sh"
