#!/usr/bin/env bash
# Measures API priority and fairness, switched on and off, on a server of its own (see api.sh):
# lease latency idle and during a flood, and CPU per request.
#   tests/bench/fairness.sh [SECONDS [PODS [CLIENTS]]]
set -euo pipefail
api=$(dirname "$0")/api.sh
seconds=${1:-20} pods=${2:-3000} clients=${3:-200}
work=$(mktemp -d)
dir=$work/server
trap '"$api" stop "$dir"; rm -rf "$work"' EXIT

bench() { "$api" bench "$dir" "$@"; }

for enabled in true false; do
    echo "=== --enable-priority-and-fairness=$enabled"
    API_FLAG=--enable-priority-and-fairness=$enabled "$api" start "$dir" > /dev/null
    bench fill --pods "$pods" > /dev/null
    echo "--- idle"
    bench heartbeats --seconds "$seconds"
    echo "--- flooded"
    bench flood --seconds $((seconds + 4)) --clients "$clients" &
    sleep 2
    bench heartbeats --seconds "$seconds"
    wait $!
    echo "--- cost per request, for a user outside system:masters"
    ln -sf "$(find "$dir/kubeadm" -name admin.conf)" "$dir/admin.conf"
    bench requests --count "$pods" --rounds 5
    "$api" stop "$dir"
done
