#!/usr/bin/env bash
# Regenerates the figures of docs/reference/performance.md and sizing.md from one release build, and the README's chart.
#   tests/bench/figures.sh [PART...]      needs root and an idle machine; default: all parts
# Each part's output goes to target/figures/PART.txt. KEELSON_OPTIMIZED_BIN names programs that are already built, with bench.
# OLD_API_SERVER names the last release's API server; the part capacity then measures restarts after an upgrade.
set -euo pipefail
cd "$(dirname "$0")/../.."
repo=$PWD target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export KEELSON_BIN=${KEELSON_OPTIMIZED_BIN:-$target/optimized}
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
# shellcheck source=deploy/lib/pgo.sh
. deploy/lib/pgo.sh
parts=(requests selectors store compare capacity growth footprint fairness pod-start proxy kubelet ingress envtest)

bench() { tests/harness/isolated.sh "$KEELSON_BIN/bench" "$@"; }
requests() { bench scale requests --route-crd "$(find_route_crd)" "$@"; }

envtest() {
    mkdir -p "$target/figures/upstream"
    ln -sf "$(realpath "$etcd/etcd")" "$(command -v kube-apiserver)" "$target/figures/upstream/"
    tests/harness/isolated.sh tests/bench/envtest.sh "$target/figures/upstream"
}

measure() {
    case $1 in
        requests) requests --chart docs/requests.svg ;;
        selectors) requests --apps 5000 --rounds 1 ;;
        store) bench store --ours "$KEELSON_BIN/kube-store" --etcd "$etcd/etcd" --dir "$target" --parts puts,txn,range --clients 1,64 --bytes 1024 ;;
        compare) bench scale compare --distinct ;;
        capacity) bench scale capacity ${OLD_API_SERVER:+--old-api-server "$OLD_API_SERVER"} ;;
        growth) bench scale growth ;;
        footprint) tests/system/machines/footprint.sh "$KEELSON_BIN" ;;
        fairness) tests/bench/fairness.sh 10 ;;
        kubelet) tests/bench/kubelet.sh 110 60 ;;
        ingress) RIVALS=nginx ROUNDS=3 DURATION=30s tests/bench/ingress.sh ;;
        envtest) envtest ;;
        *) "tests/bench/$1.sh" ;;
    esac
}

for part; do
    [[ " ${parts[*]} " = *" $part "* ]] || { echo "unknown part $part; choose from: ${parts[*]}" >&2; exit 2; }
done
[ $# -gt 0 ] || set -- "${parts[@]}"
[ -n "${KEELSON_OPTIMIZED_BIN:-}" ] || build_optimized "$KEELSON_BIN"
etcd=$(tests/harness/reference/fetch.sh etcd)
PATH=$(tests/harness/reference/fetch.sh kubernetes):$PATH
mkdir -p "$target/figures"
for part; do
    echo "== $part"
    measure "$part" | tee "$target/figures/$part.txt"
done
