#!/usr/bin/env bash
# Runs stock-host.sh on Debian 13, with its kernel, systemd and nftables, and with containerd 2 on cgroup v2.
#   debian-13.sh [BIN_DIR]      optimized programs; see run.sh
set -euo pipefail
export KEELSON_VM_SUITE=trixie KEELSON_VM_CONTAINERD=2
exec "$(dirname "$(realpath "$0")")/run.sh" "$@"
