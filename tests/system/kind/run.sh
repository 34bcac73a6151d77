#!/usr/bin/env bash
# Builds the node image and runs it under unmodified kind, and alone, on an isolated host.
#   tests/system/kind/run.sh BIN_DIR [--build]      --build stops after the image
# STEPS="a b" runs only those steps; each makes its own cluster. They reuse the image of an earlier run: STEPS=image rebuilds it.
# ENGINE=docker uses the dockerd on the PATH instead of podman; Docker 20.10 needs a host with every capability.
# KIND names kind's program, and POLL the seconds between two looks at a condition.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
repo=$(realpath "$here/../../..")
bin=$(realpath "${1:?usage: run.sh BIN_DIR}")
state=${KEELSON_MACHINES:-/var/lib/keelson/machines}
kept=$state/kind work=$state/kind/run engine=${ENGINE:-podman} poll=${POLL:-0.5}
image=keelson.local/node
suite=kind steps=(one_node three_nodes configured local_registry without_network restart lone_container)
. "$here/../machines/assert.sh"
. "$here/../machines/steps.sh"
. "$here/engine.sh"
. "$here/steps.sh"

build_image() {
    local package
    rm -rf "$kept/packages" "$kept/engine"
    package=$("$repo/deploy/package/build.sh" --bin-dir "$bin" --format deb --no-compress --out "$kept/packages")
    "$repo/deploy/node-image/build.sh" --package "$package" --cache "$state/node-image" --out "$kept/packages" --no-compress
    "$repo/deploy/images/build.sh" "$kept/images"
    rm "$package"
}

show_state() {
    local node
    for node in $($engine ps --quiet); do on "$node" journalctl --no-pager -o short-precise -n 60; done
    k get nodes,pods -A -o wide --request-timeout=5s
}

tear_down() {
    remove_containers
    stop_engine
}

if [ "${2:-}" != --isolated ]; then
    if [[ " ${STEPS:-image} " = *" image "* ]] || ! compgen -G "$kept/packages/*.tar" > /dev/null; then build_image; fi
    [ "${2:-}" != --build ] || exit 0
    REGISTRY=$("$repo/tests/harness/reference/fetch.sh" docker-registry)/docker-registry
    export REGISTRY
    KIND=${KIND:-$("$repo/tests/harness/reference/fetch.sh" kind)/kind} exec "$repo/tests/harness/isolated.sh" "$0" "$bin" --isolated
fi

start_engine
selected=()
for step in ${STEPS:-${steps[*]}}; do [ "$step" = image ] || selected+=("$step" remove_containers); done
STEPS='' run_steps "${selected[@]}"
