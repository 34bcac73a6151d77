#!/usr/bin/env bash
# Runs the suites that tests/suites.tsv lists, and records their results in tests/results.tsv.
#   tests/run.sh                    what CI runs: the tiers quick and ci
#   tests/run.sh --no-cluster       the same without the suites that start clusters
#   tests/run.sh quick              formatting, script lints, the manual, and unit tests
#   tests/run.sh long               the long tier, with a fresh seed unless KEELSON_SEED is set
#   tests/run.sh NAME...            these suites or tiers
#   tests/run.sh status             what has passed, failed, never run or gone stale; fails unless all have passed
#   tests/run.sh due --minutes N    the most needed suites that fit into N minutes
#   tests/run.sh --prepare NAME...  only install, fetch and build what these need
#   tests/run.sh --list             the name, tier and needs of every suite
# With --jobs N first, N long suites of machines run side by side. Three fit on two cores.
# With --since COMMIT, status and due accept a long suite's pass from that commit or a later one.
# Running suites needs root or sudo, and Rust. What else is missing is installed with apt or downloaded.
set -euo pipefail
cd "$(dirname "$0")/.."
repo=$PWD target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
run_directory=$(realpath -m "${KEELSON_RUN_DIR:-$target}")
logs=$run_directory/stages optimized=$run_directory/optimized-programs
export CARGO_TERM_COLOR=never KEELSON_BIN=$run_directory/programs
[ -n "${KEELSON_SEED:-}" ] || unset KEELSON_SEED
# git refuses another user's clone, although this script from it runs already.
export "GIT_CONFIG_KEY_${GIT_CONFIG_COUNT:=0}=safe.directory" "GIT_CONFIG_VALUE_$GIT_CONFIG_COUNT=$(pwd -P)"
export GIT_CONFIG_COUNT=$((GIT_CONFIG_COUNT + 1))
refuse() { echo "error: $*" >&2; exit 2; }
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
# shellcheck source=deploy/lib/host.sh
. deploy/lib/host.sh
# shellcheck source=tests/harness/stages.sh
. tests/harness/stages.sh
# shellcheck source=tests/harness/table.sh
. tests/harness/table.sh
# shellcheck source=tests/harness/prepare.sh
. tests/harness/prepare.sh
# shellcheck source=tests/harness/results.sh
. tests/harness/results.sh
# shellcheck source=tests/harness/suites.sh
. tests/harness/suites.sh

# rows NAME...: the rows of `list` for these suites and tiers.
rows() {
    local name
    for name; do list "$name" | grep . || refuse "unknown suite $name (see --list)"; done
}

# selects PATTERN: whether a selected suite has such a tier or need.
selects() { grep -qE " ($1)\b" <<< "$selected"; }

lacks_micromamba() { [[ $(cell needs "$1") = *micromamba* && -z ${OPENSEARCH:-} ]] && ! command -v micromamba > /dev/null; }

read_options() {
    while [ $# -gt 0 ]; do
        case $1 in
            --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
            --minutes) [[ $mode = due && ${2:-} =~ ^[1-9][0-9]*$ ]] || refuse "--minutes needs due and a number"; minutes=$2 ;;
            --since) since=("$(git rev-parse --quiet --verify "${2:-}^{commit}")") || refuse "--since needs a commit" ;;
            *) refuse "unknown option $1 (see --help)" ;;
        esac
        shift 2
    done
}

select_due() {
    local name seconds left=$((60 * minutes))
    while read -r name seconds; do
        if [ "$seconds" -gt $left ] || lacks_micromamba "$name"; then continue; fi
        left=$((left - seconds)) expected_s[$name]=$seconds
        selected+=$(rows "$name")$'\n'
    done < <(needed "${since[@]}")
    [ -n "$selected" ] || { echo "no suite is due that fits into $minutes minutes" && exit; }
    echo "due: $(cut -d' ' -f1 <<< "$selected" | xargs)"
}

# A result counts only if the whole suite ran on this tree's programs.
is_recorded() {
    [[ -n $noted_index && -z ${KEELSON_OPTIMIZED_BIN:-}${KEELSON_PACKAGES:-}${KEELSON_PROFILES:-}${STEPS:-} ]] &&
        [[ -z $left_out || $1 != @(unit|integration) ]] && { [ "$1" != clippy ] || has_minimum_rust; }
}

# in_turn NAME...: runs those of the suites that are selected and have not run.
in_turn() {
    local name
    for name; do
        if ! grep -q "^$name " <<< "$selected" || ! (set -C && : > "$logs/$name.log") 2> /dev/null; then continue; fi
        if [[ -n $minutes && $((SECONDS + ${expected_s[$name]:-0})) -gt $((60 * minutes)) ]]; then
            skip "$name, because it no longer fits into $minutes minutes"
        else
            stage "$name" run_suite "$name"
            if [ "$stage_result" != interrupted ] && is_recorded "$name"; then record "$name" "${stage_result,,}" "$stage_seconds"; fi
        fi
    done
}

jobs=1
if [ "${1:-}" = --jobs ]; then
    [[ ${2:-} =~ ^[1-9]$ ]] || refuse "--jobs needs a number from 1 to 9"
    jobs=$2
    shift 2
fi
mode=${1:-} minutes='' since=() selected='' noted_index='' left_out='' test_programs=()
declare -A expected_s
index=$(mktemp)
use_sudo_users_rust
trap 'rm -f "$index"; return_files' EXIT
trap 'exit 130' INT TERM
if [ -e .git ] && command -v git > /dev/null; then note_sources "$index"; elif [[ $mode = @(status|due) ]]; then refuse "$mode needs git and a checkout"; fi
case $mode in
    -h | --help) sed -n '2,14s/^# //p' tests/run.sh && exit ;;
    --list) list && exit ;;
    status) read_options "${@:2}"; show_status "${since[@]}"; exit ;;
    due) read_options "${@:2}"; [ -n "$minutes" ] || refuse "due needs --minutes"; select_due ;;
    --prepare) selected=$(rows "${@:2}") ;;
    --no-cluster) selected=$(rows quick ci | awk '$3 == "-" || $3 == "build"') ;;
    '') selected=$(rows quick ci) ;;
    *) selected=$(rows "$@") ;;
esac
mapfile -t names < <(awk 'NF { print $1 }' <<< "$selected")

install_needs
rm -rf "$logs"
mkdir -p "$logs"
if [ "$mode" = --prepare ]; then
    prepare
    prepare_tests
    exit
fi
trap 'summary $?; rm -f "$index"; return_files' EXIT
[ "$mode" != --no-cluster ] || skip "the tests that start clusters"
[ -z "$left_out" ] || skip "the tests named upstream_fixtures_*, whose input cannot be downloaded (see tests/fixtures/spec/README.md)"
if selects long; then
    export KEELSON_SEED=${KEELSON_SEED:-$((SRANDOM % 1000000000))}
    say "KEELSON_SEED=$KEELSON_SEED"
fi

in_turn rustfmt
[ "$mode" = due ] || stop_on_failure
# Each of these uses one core, or waits for a download.
in_turn shellcheck dashboard-checks workflows book downloads kubectl-choice sample-image host-setup runner release-resume dependencies api-types python-lints &
if selects 'build|cluster|machines|qemu'; then prepare; fi
wait
[ "$mode" = due ] || stop_on_failure
# These mostly wait, and each has its own namespaces, so three groups run side by side, with the compiler behind them.
prepare_tests &
compiling=$!
in_turn kubelet two-machines down &
in_turn controllers envtest kubeadm-files addons first-steps manual dashboard &
in_turn reference-pages scenarios nginx gateway
wait $compiling || { wait && exit 1; }
wait
in_turn clippy &
# The stores' elections and etcdctl have timeouts of a few seconds, so no other test runs beside them.
in_turn unit integration doc-tests store-transcripts store-settings store-faults campaign
wait
if [ "$jobs" != 1 ]; then
    machine_suites=()
    for name in "${names[@]}"; do
        [[ $(cell needs "$name") != machines* ]] || has_option alone "$name" || machine_suites+=("$name")
    done
    for _ in $(seq "$jobs"); do in_turn "${machine_suites[@]}" & done
    wait
fi
in_turn "${names[@]}"
stop_on_failure
