#!/usr/bin/env bash
# Records the journal of a release's adoption, from a throwaway cluster of upstream's kubeadm.
#   record-adoption.sh VERSION RELEASE_BINARIES
. "$(dirname "$(realpath "$0")")/recording.sh"
. "$here/upstream.sh"

adopt() {
    add_programs "$bin" "$programs/ours"
    journaled machine c1 /usr/local/bin/ours/kubeadm adopt apply --yes
}

run_steps prepare_machines plain_upstream_cluster adopt
