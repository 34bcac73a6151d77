#!/usr/bin/env bash
# Runs the suites that tests/README.md lists. Needs root; installs what is missing with apt.
#   tests/run.sh                 what CI runs: the tiers quick and ci
#   tests/run.sh --no-cluster    the same without the suites that start clusters
#   tests/run.sh quick           formatting and unit tests
#   tests/run.sh long            the long tier, with a fresh seed unless KEELSON_SEED is set
#   tests/run.sh NAME...         these suites or tiers
#   tests/run.sh --list          the name, tier and needs of every suite
set -euo pipefail
cd "$(dirname "$0")/.."
repo=$PWD target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
logs=$target/stages spec=${KEELSON_SPEC:-../shared/spec} optimized=${KEELSON_OPTIMIZED_BIN:-$target/release}
export CARGO_TERM_COLOR=never KEELSON_BIN=$target/programs
ignored=all
[ -d "$spec/fixtures" ] || ignored=default
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
# shellcheck source=tests/harness/stages.sh
. tests/harness/stages.sh
# shellcheck source=tests/harness/suites.sh
. tests/harness/suites.sh

list() { tr -d '`' < tests/README.md | awk -F ' *[|] *' '$3 ~ /^(quick|ci|long)$/ { printf "%-20s %-6s %s\n", $2, $3, $4 }'; }

# rows NAME...: the rows of `list` for these suites and tiers.
rows() {
    local name
    for name; do
        list | awk -v name="$name" '$1 == name || $2 == name' | grep . || { echo "unknown suite $name (see --list)" >&2; return 2; }
    done
}

case ${1:-} in
    -h | --help) sed -n '2,8s/^# //p' tests/run.sh && exit ;;
    --list) list && exit ;;
    --no-cluster) selected=$(rows quick ci | awk '$3 == "-" || $3 == "build"') ;;
    '') selected=$(rows quick ci) ;;
    *) selected=$(rows "$@") ;;
esac

# selects PATTERN: whether a selected suite has such a tier or need.
selects() { grep -qE " ($1)\b" <<< "$selected"; }

# in_turn NAME...: runs those of the suites that are selected and have not run.
in_turn() {
    local name
    for name; do
        if ! grep -q "^$name " <<< "$selected" || [ -e "$logs/$name.log" ]; then continue; fi
        if grep -q "^$name .*CRDs" <<< "$selected" && [ ! -d "$spec/gateway-api" ]; then
            touch "$logs/$name.log"
            skip "$name, because $spec/gateway-api is missing (see tests/differential/edge/README.md)"
        else
            stage "$name" run_suite "$name"
        fi
    done
}

# The suites have no network, so everything is fetched beforehand.
fetch() {
    local name
    cargo fetch --locked
    for name in kubernetes etcd; do tests/harness/reference/fetch.sh $name; done
    selects 'cluster|machines|qemu' || return 0
    for name in etcd-old kubectl-old docker-registry nginx prometheus rsyslog traefik; do tests/harness/reference/fetch.sh $name; done
    tests/fixtures/clients/install.sh
    deploy/kubectl/fetch.sh "$(dpkg --print-architecture)"
    ! selects machines || tests/system/machines/base.sh "${KEELSON_MACHINES:-/var/lib/keelson/machines}/base"
}

# The tests run the programs as the package arranges them, with one executable under several names.
build() {
    cargo build --workspace --all-targets --locked && rm -rf "$KEELSON_BIN" && mkdir "$KEELSON_BIN" &&
        find "$target/debug" -maxdepth 1 -type f -executable -exec ln -t "$KEELSON_BIN" {} + &&
        link_shared_programs "$KEELSON_BIN"
}

prepare() {
    fetch > "$logs/fetch.log" 2>&1 &
    local fetching=$!
    stage build build
    if selects optimized && [ -z "${KEELSON_OPTIMIZED_BIN:-}" ]; then
        stage optimized-build build_release "$optimized" --package keelson-bench
    fi
    wait $fetching || { cat "$logs/fetch.log"; exit 1; }
    stop_on_failure
    mkdir -p "$target/path"
    ln -sf "$(tests/harness/reference/fetch.sh kubernetes)/kubectl" "$target/path/"
    PATH=$target/path:$PATH
    # Unwritten compiler output would delay the stores' own syncs.
    sync
}

tests/harness/install.sh
rm -rf "$logs"
mkdir -p "$logs"
trap summary EXIT
[ "${1:-}" != --no-cluster ] || skip "the tests that start clusters"
[ $ignored = all ] || skip "the tests marked \"needs upstream's fixtures\", because $spec/fixtures is missing (see tests/fixtures/spec/README.md)"
if selects long; then
    export KEELSON_SEED=${KEELSON_SEED:-$((SRANDOM % 1000000000))}
    say "KEELSON_SEED=$KEELSON_SEED"
fi

# Each of these uses one core.
in_turn rustfmt shellcheck dashboard-checks &
in_turn workflows book kubectl-choice release-resume dependencies python-lints
wait
stop_on_failure
if selects 'build|cluster|machines|qemu'; then prepare; fi
in_turn clippy &
# The stores' elections and etcdctl have timeouts of a few seconds, so no other test runs beside them.
in_turn reference-pages unit integration doc-tests store-transcripts store-faults campaign
in_turn kubelet &
in_turn controllers
wait $!
# These mostly wait, and each has its own namespaces, so two groups run side by side.
in_turn two-machines down addons dashboard nginx &
in_turn scenarios first-steps gateway manual
wait
mapfile -t others < <(cut -d' ' -f1 <<< "$selected")
in_turn "${others[@]}"
stop_on_failure
