#!/usr/bin/env bash
# Regenerates the figures of performance.md, sizing.md and limits.md in docs/reference from one release build, and the README's chart.
#   tests/bench/figures.sh [PART...]      needs root and an idle machine; default: all parts
# Each part's output goes to target/figures/PART.txt. The environment chooses the programs:
#   KEELSON_OPTIMIZED_BIN   Keelson's, already built, with bench. By default they are built as the packages' are.
#   PGO=1                   builds them with a profile of these benchmarks instead
#   UPSTREAM_BIN            upstream's, in place of the pinned ones
#   BASELINE_BIN            an earlier release's, which the parts with two sides then measure in place of upstream
#   OLD_API_SERVER          the last release's API server; the part capacity then measures restarts after an upgrade
#   WORKERS                 the size of the part capacity, for a machine that cannot hold the default
set -euo pipefail
cd "$(dirname "$0")/../.."
repo=$PWD target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
if [ -n "${PGO:-}" ]; then built=$target/optimized; else built=$target/release; fi
export KEELSON_BIN=${KEELSON_OPTIMIZED_BIN:-$built}
. deploy/lib/build.sh
. deploy/lib/pgo.sh
parts=(requests http1 selectors watchers crds idle store compare capacity failover overload growth footprint small-node fairness pod-start proxy kubelet ingress envtest kind large-objects)

bench() { tests/harness/isolated.sh "$KEELSON_BIN/bench" "$@"; }
requests() { sides requests --route-crd "$(find_route_crd)" "$@"; }

sides() {
    if [ -n "${BASELINE_BIN:-}" ]; then
        bench scale "$@" --baseline "$BASELINE_BIN"
    else
        bench scale "$@" ${UPSTREAM_BIN:+--upstream "$UPSTREAM_BIN"}
    fi
}

envtest() {
    mkdir -p "$target/figures/upstream"
    ln -sf "$(realpath "$etcd/etcd")" "$(command -v kube-apiserver)" "$target/figures/upstream/"
    tests/harness/isolated.sh tests/bench/envtest.sh "$target/figures/upstream"
}

measure() {
    case $1 in
        requests) requests ;;
        http1) if [ -n "${BASELINE_BIN:-}" ]; then requests --http1; else requests --http1 --chart docs/requests.svg; fi ;;
        watchers | crds) sides "$1" ;;
        idle) if [ -n "${BASELINE_BIN:-}" ]; then sides idle; else bench scale idle --alone; fi ;;
        selectors) requests --apps 5000 --rounds 1 ;;
        store) bench store --ours "$KEELSON_BIN/kube-store" --etcd "$etcd/etcd" --dir "$target" --parts puts,txn,range --clients 1,64 --bytes 1024 ;;
        compare) sides compare --distinct --nodes 200 --pods 6000 ;;
        capacity) bench scale capacity ${WORKERS:+--nodes "$WORKERS"} ${OLD_API_SERVER:+--old-api-server "$OLD_API_SERVER"} ;;
        failover | overload | growth) bench scale "$1" ;;
        footprint) tests/system/machines/footprint.sh "$KEELSON_BIN" ;;
        small-node) tests/system/vm/small-node.sh "$KEELSON_BIN" ;;
        fairness) tests/bench/fairness.sh 10 ;;
        kubelet) tests/bench/kubelet.sh 110 60 ;;
        ingress) RIVALS=nginx ROUNDS=3 DURATION=30s tests/bench/ingress.sh ;;
        envtest) envtest ;;
        kind) tests/bench/kind.sh "$KEELSON_BIN" ;;
        large-objects) tests/system/extremes/run.sh cost ;;
        *) "tests/bench/$1.sh" ;;
    esac
}

for part; do
    [[ " ${parts[*]} " = *" $part "* ]] || { echo "unknown part $part; choose from: ${parts[*]}" >&2; exit 2; }
done
[ $# -gt 0 ] || set -- "${parts[@]}"
if [ -z "${KEELSON_OPTIMIZED_BIN:-}" ]; then
    if [ -n "${PGO:-}" ]; then build_optimized "$built"; else build_release "$built" --package keelson-bench; fi
fi
etcd=$(tests/harness/reference/fetch.sh etcd)
PATH=${UPSTREAM_BIN:+$(realpath "$UPSTREAM_BIN"):}$(tests/harness/reference/fetch.sh kubernetes):$PATH
mkdir -p "$target/figures"
for part; do
    echo "== $part"
    measure "$part" | tee "$target/figures/$part.txt"
done
