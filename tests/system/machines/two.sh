#!/usr/bin/env bash
# Two machines with systemd: kubeadm init on one, kubeadm join on the other. Tokens and pins that must be refused; pods
# on both, traffic, Services and names; logs, exec and port-forward across; the joined machine's kubelet silent for a
# while, its power cut and back; the first machine shut down and back; kubeadm reset on both; the same machines once
# more, from configuration files, and with another pod network.
#   two.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
# The machines have a firewall, and their bridge drops pod addresses, unless KEELSON_PROFILES names other profiles.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
repo=$here/../../..
bin=${1:-${CARGO_TARGET_DIR:-$repo/target}/release}
state=${KEELSON_MACHINES:-/var/lib/keelson/machines}
export KEELSON_PROFILES=${KEELSON_PROFILES-ufw,cloud}
base=$state/base work=$state/two programs=$state/programs
. "$here/machine.sh"
. "$here/assert.sh"
. "$here/two-steps.sh"

finish() {
    code=$?
    local failed="${FUNCNAME[*]:1}: $BASH_COMMAND"
    [ $code = 0 ] || { show_machines; echo "failed after $SECONDS s in $failed"; }
    machines_down
    rm -rf "$programs"
    exit $code
}
trap finish EXIT
"$here/base.sh" "$base"
collect_programs
machines_up
"$repo/deploy/images/build.sh" "$work/images"
say "machines' files are made"
machine_create one 1
machine_create two 2
machine_boot one
machine_boot two
for name in one two; do
    import_images $name
    inventory $name > "$work/$name.before"
done
say "two machines run"

control_plane_comes_up
secrets_are_private
tokens_are_managed
wrong_tokens_are_refused
machine_joins
addons_are_switched
stopped_agent_shows_in_the_status
pods_run_on_both
traffic_flows
streams_reach_the_joined_machine
components_show_as_pods
node_is_silent_for_a_while
power_is_cut
certificates_are_renewed
machine_comes_back
control_plane_reboots
machines_are_reset
cluster_is_made_from_files
machines_are_reset
pod_network_is_replaced
say "two machines: passed"
