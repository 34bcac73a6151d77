#!/usr/bin/env bash
# Measures the time until envtest's control plane is ready, with upstream's programs and Keelson's in turn. Needs no root.
#   tests/bench/envtest.sh UPSTREAM_DIR [ROUNDS]      default: 9 rounds, after one that fills the page cache
# UPSTREAM_DIR holds etcd and kube-apiserver. Keelson's programs come from KEELSON_BIN (default target/release).
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
upstream=$(realpath -e "${1:?usage: envtest.sh UPSTREAM_DIR [ROUNDS]}") rounds=${2:-9}
bin=$(realpath -e "${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/release}")
. "$repo/tests/bench/medians.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/keelson"
ln -s "$bin/kube-store" "$work/keelson/etcd"
ln -s "$bin/kube-apiserver" "$work/keelson/"
ln -s "$upstream" "$work/upstream"

echo "round, side, and ms until: the store is healthy, the API server is healthy, the default namespace is read"
for round in $(seq 0 "$rounds"); do
    for side in upstream keelson; do
        times=$("$repo/deploy/envtest/start.py" "$work/$side")
        echo "$round $side $times" | tee -a "$work/times"
    done
done
print_medians "$work/times"
