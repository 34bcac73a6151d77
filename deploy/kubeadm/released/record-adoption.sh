#!/usr/bin/env bash
# Records the journal of a release's adoption, from a throwaway cluster of upstream's kubeadm.
#   record-adoption.sh VERSION RELEASE_BINARIES
# shellcheck disable=SC2317
set -euo pipefail
out=$(dirname "$(realpath "$0")")/${1:?usage: record-adoption.sh VERSION RELEASE_BINARIES}
here=$out/../../../../tests/system/machines suite=record-adoption bin=${2:?name the programs}
mkdir -p "$out"
. "$here/cluster.sh"
. "$here/upstream.sh"
# shellcheck source=deploy/kubeadm/released/journaled.sh
. "$out/../journaled.sh"

adopt() {
    add_programs "$bin" "$programs/ours"
    journaled machine c1 /usr/local/bin/ours/kubeadm adopt apply --yes
}

run_steps prepare_machines plain_upstream_cluster adopt
