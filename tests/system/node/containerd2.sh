#!/usr/bin/env bash
# Runs the scenarios for user namespaces, image volumes and CDI devices on containerd 2 and a current runc.
#   tests/system/node/containerd2.sh [COMMAND...]      runs COMMAND instead
# Needs Linux 6.3, and the programs that tests/run.sh builds.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../../.."
[ $# -gt 0 ] || set -- tests/scenarios/run.sh runtime-features claim-preparation
runc=$(tests/harness/reference/conda.sh "${CARGO_TARGET_DIR:-$PWD/target}/reference/runc" tests/system/node/runc.sha256)
PATH=$(tests/harness/reference/fetch.sh containerd):$runc:$PATH
# This runc needs a newer libseccomp, and clears the environment of its own children.
library=$(ldconfig -p | awk '/libseccomp.so.2 .*x86-64/ { print $NF }')
# shellcheck disable=SC2016
exec unshare --mount bash -c 'mount --bind "$0" "$1" && exec tests/cluster.sh "${@:2}"' "$runc/../lib/libseccomp.so.2" "$library" "$@"
