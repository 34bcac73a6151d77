#!/usr/bin/env bash
# Measures API priority and fairness on two servers (see api.sh), one with the feature and one without:
# lease latency idle and during a flood, and CPU per request.
#   tests/bench/fairness.sh [SECONDS [PODS [CLIENTS]]]
# The flooding client stands for another machine, so it gets only spare CPU. FLOOD_POLICY=other lets it compete.
set -euo pipefail
api=$(dirname "$0")/api.sh
seconds=${1:-20} pods=${2:-3000} clients=${3:-200} port=${API_PORT:-16443}
work=$(mktemp -d)
trap '"$api" stop "$work/true"; "$api" stop "$work/false"; rm -rf "$work"' EXIT

bench() { "$api" bench "$work/$enabled" "$@"; }

for enabled in true false; do
    echo "=== --enable-priority-and-fairness=$enabled"
    API_PORT=$port API_FLAG=--enable-priority-and-fairness=$enabled "$api" start "$work/$enabled" > /dev/null
    port=$((port + 4))
    bench fill --pods "$pods" > /dev/null
    sync
    echo "--- idle"
    bench heartbeats --seconds "$seconds"
    echo "--- flooded"
    chrt "--${FLOOD_POLICY:-idle}" 0 "$api" bench "$work/$enabled" flood --seconds $((seconds + 4)) --clients "$clients" &
    sleep 2
    bench heartbeats --seconds "$seconds"
    wait $!
    ln -sf "$(find "$work/$enabled/kubeadm" -name admin.conf)" "$work/$enabled/admin.conf"
done

# Both at once: the machine's speed varies by more than the difference between them.
enabled=true bench requests --count "$pods" --rounds 2 > "$work/true.cost" &
enabled=false bench requests --count "$pods" --rounds 2 > "$work/false.cost"
wait $!
for enabled in true false; do
    echo "=== cost per request for a user outside system:masters, --enable-priority-and-fairness=$enabled"
    cat "$work/$enabled.cost"
done
