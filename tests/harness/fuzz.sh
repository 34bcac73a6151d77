#!/usr/bin/env bash
# Builds the fuzz targets of a component and runs each for SECONDS, two at a time, at low priority:
#   tests/harness/fuzz.sh store|apiserver SECONDS [TARGET...]
# It is equivalent to `cargo fuzz run --sanitizer none`, but needs neither cargo-fuzz nor a nightly compiler. Our code is safe Rust,
# in which the address sanitizer finds little and halves the speed.
# Logs, findings and corpora are below $CARGO_TARGET_DIR, or target/fuzz; the next run reuses the corpora. A failing input stops its
# target and makes the script fail. The API server's seed inputs are in apiserver/fuzz/seeds/TARGET, and the store's tests write theirs.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
component=${1:?usage: tests/harness/fuzz.sh store|apiserver SECONDS [TARGET...]}
seconds=${2:?usage: tests/harness/fuzz.sh store|apiserver SECONDS [TARGET...]}
shift 2
target=$(realpath -m "${CARGO_TARGET_DIR:-target/fuzz}")
host=$(rustc -vV | sed -n 's/^host: //p')
work=$target/$component
mkdir -p "$work"/{corpus,findings,log}
if [ "$component" = store ]; then
    KEELSON_CORPUS=$work/corpus cargo nextest run --workspace "${shipped_features[@]}" --locked --test store_processes decoders::
fi
export CARGO_TARGET_DIR=$target

# The versions that the workspace has.
cp Cargo.lock "$component/fuzz/Cargo.lock"
coverage="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters
    -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares"
(
    cd "$component/fuzz"
    export RUSTFLAGS="--cfg fuzzing ${coverage//$'\n'/ }"
    export CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS=true
    cargo build --release --target "$host" --bins
)
if [ $# = 0 ]; then
    for file in "$component"/fuzz/fuzz_targets/*.rs; do set -- "$@" "$(basename "$file" .rs)"; done
fi

run() {
    mkdir -p "$work/corpus/$1"
    outcome=held
    seeds=()
    [ ! -d "$component/fuzz/seeds/$1" ] || seeds=("$component/fuzz/seeds/$1")
    # What decoders say on the way is not of interest.
    nice -n 19 "$CARGO_TARGET_DIR/$host/release/$1" "$work/corpus/$1" "${seeds[@]}" -max_total_time="$seconds" -timeout=10 \
        -rss_limit_mb=2048 -print_final_stats=1 -artifact_prefix="$work/findings/$1-" > /dev/null 2> "$work/log/$1" || outcome=FAILED
    executions=$(sed -n 's/^stat::number_of_executed_units: *//p' "$work/log/$1")
    printf '%s %s: %s executions, %s inputs kept\n' "$1" "$outcome" "${executions:-?}" "$(ls "$work/corpus/$1" | wc -l)"
    [ $outcome = held ]
}
export -f run
export work seconds host component
printf '%s\n' "$@" | xargs -P 2 -I {} bash -c 'run {}'
