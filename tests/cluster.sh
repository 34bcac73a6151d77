#!/usr/bin/env bash
# Runs a command against a new one-node cluster on an isolated test host, then discards the cluster.
#   tests/cluster.sh [--upstream COMPONENT,...] [--addons NAME,...] [--slow-pass] COMMAND...
# The named components are upstream's (see reference/mix.sh); the others come from KEELSON_BIN (default target/debug).
# Optional add-ons are off unless named.
# With --slow-pass, the controllers plan all objects every two seconds. A slow pass that finds work fails any run.
# The command gets KUBECONFIG, KEELSON_DIR, KEELSON_UPSTREAM, and the pinned clients in PATH.
set -euo pipefail
repo=$(cd "$(dirname "$0")/.." && pwd)

# Upstream's controller manager removes the not-ready taint seconds after the node is ready, with an event for each pod on it.
wait_until_untainted() {
    timeout 60 sh -c 'while kubectl get nodes -o jsonpath={..taints} | grep -q not-ready; do sleep 0.5; done'
}

slow_passes_found_no_work() {
    local status=0
    grep --recursive 'the slow pass found work' "$KEELSON_DIR/log" || status=$?
    [ $status = 1 ]
}

if [ "${1:?usage: cluster.sh [--upstream COMPONENT,...] [--addons NAME,...] [--slow-pass] COMMAND...}" = --inside ]; then
    "$repo/deploy/up.sh" --dir "$KEELSON_DIR" --no-build --no-sample --addons "$KEELSON_ADDONS" > /dev/null &&
        wait_until_untainted && "${@:2}" && { slow_passes_found_no_work; exit; }
    tail -n 12 "$KEELSON_DIR"/log/*.log | cut -c 1-400
    exit 1
fi

upstream=() slow_pass=()
export KEELSON_ADDONS=none
while :; do
    case $1 in
        --upstream) IFS=, read -ra upstream <<< "$2" ;;
        --addons) KEELSON_ADDONS=$2 ;;
        --slow-pass) slow_pass=(slow-pass) && shift && continue ;;
        *) break ;;
    esac
    shift 2
done
mkdir -p /var/lib/keelson
work=$(mktemp -d /var/lib/keelson/test.XXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"
KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/debug} "$repo/tests/harness/reference/mix.sh" "$work/bin" "${slow_pass[@]}" "${upstream[@]}"
mkdir "$work/clients"
ln -s "$("$repo/tests/harness/reference/fetch.sh" kubernetes)"/{kubectl,helm,kustomize,k9s} "$work/clients/"
export KEELSON_BIN=$work/bin KEELSON_DIR=$work/node KUBECONFIG=$work/node/admin.conf KEELSON_UPSTREAM=${upstream[*]}
PATH=$work/clients:$PATH "$repo/tests/harness/isolated.sh" "$0" --inside "$@"
