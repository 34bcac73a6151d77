#!/usr/bin/env bash
# Runs histories of kubeadm's simulation on real machines; see tests/system/campaign/README.md.
#   histories.sh BIN_DIR FIRST_SEED [LAST_SEED]      JOBS of them at a time (default 2)
set -euo pipefail
here=$(dirname "$(realpath "$0")")
bin=$(realpath "${1:?usage: histories.sh BIN_DIR FIRST_SEED [LAST_SEED]}") first=${2:?name a seed} last=${3:-$2}
cd "$here/../../.."
out=$(realpath -m "${CARGO_TARGET_DIR:-target}/histories")
mkdir -p "$out"
KEELSON_SIM_SCRIPTS=$out KEELSON_SIM_SEEDS=$first..=$last tests/harness/unit-test.sh kubeadm sim::histories
"$here/histories/layer.sh" "$bin" "$out/layer"
: > "$out/reports"
# shellcheck disable=SC2016
seq "$first" "$last" | xargs -P "${JOBS:-2}" -I SEED sh -c '
    rm -f "$1/SEED.report"
    "$0" "$1/layer" "$1/SEED.history" > "$1/SEED.log" 2>&1 && exec tail -n 1 "$1/SEED.log"
    { echo "seed SEED failed: see $1/SEED.log"; cat "$1/SEED.report"; } | tee -a "$1/reports"
    exit 1' "$here/histories/replay.sh" "$out" || { cat "$out/reports" >&2; exit 1; }
