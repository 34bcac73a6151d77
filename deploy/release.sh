#!/usr/bin/env bash
# Builds a release and runs the long tests on the programs that it ships. Needs root, and one run of tests/run.sh.
#   deploy/release.sh [OPTION...]
#     --previous DIR    the programs of the last release, for the upgrade tests (default: build them)
#     --bin-dir DIR     package these programs instead of building a release
#     --out DIR         output directory (default: target/dist)
#     --only TEST,...   run only these tests: swaps, upgrade, restore, stock-host, first-steps, rollouts, offsite, adopt, edge, or none
# SHA256SUMS is written last, and only if all tests have passed.
set -euo pipefail
repo=$(cd "$(dirname "$0")/.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")
# shellcheck source=deploy/lib/build.sh
. "$repo/deploy/lib/build.sh"
fail() { echo "error: $*" >&2; exit 1; }

all_tests=(swaps upgrade restore stock-host first-steps rollouts offsite adopt edge)
tests=("${all_tests[@]}") previous='' bin=() out=$target/dist
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --previous) previous=$(realpath -e "${2:?--previous needs a directory}"); shift ;;
        --bin-dir) bin=(--bin-dir "$(realpath -e "${2:?--bin-dir needs a directory}")"); shift ;;
        --out) out=$(realpath -m "${2:?--out needs a directory}"); shift ;;
        --only) IFS=, read -ra tests <<< "${2:?--only needs a list}"; shift ;;
        -h | --help) sed -n '2,8s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
[ "${tests[*]}" != none ] || tests=()
for name in "${tests[@]}"; do
    [[ " ${all_tests[*]} " = *" $name "* ]] || fail "unknown test $name (see --help)"
done
cd "$repo"
[ ${#bin[@]} != 0 ] || [ -z "$(git status --porcelain)" ] || fail "the tree has uncommitted changes"
[ ${#bin[@]} != 0 ] || command -v rpmbuild > /dev/null || fail "rpmbuild is missing: install rpm"
[ -z "$(ls -A "$out" 2> /dev/null)" ] || fail "$out is not empty"

# Prints the name, version and licence of each third-party crate in the programs.
list_dependencies() {
    printf 'crate\tversion\tlicence\n'
    cargo tree --locked --edges normal --prefix none --format '{p} {l}' "${shipped_packages[@]/#/--package=}" |
        sed 's/ (\*)$//; s/ (proc-macro)//' | grep -vF " ($repo/" | sed -E '/^$/d; s/ v([^ ]+) ?/\t\1\t/' | sort -u
}

# The packaged programs. Links become hard links, because some tests copy single programs.
unpack_programs() {
    local program
    dpkg-deb --extract "$out"/keelson_*.deb "$work/package"
    mkdir "$shipped"
    for program in "$work"/package/usr/lib/keelson/bin/*; do ln -L "$program" "$shipped/"; done
}

build_previous_release() {
    previous=$target/previous/$last_release/debug
    [ ! -e "$previous/.done" ] || return 0
    mkdir "$work/previous"
    git archive "$last_release" | tar -x -C "$work/previous"
    cargo build --locked --workspace --bins --manifest-path "$work/previous/Cargo.toml" --target-dir "${previous%/*}" &&
        touch "$previous/.done"
}

run_test() {
    case $1 in
        swaps) KEELSON_BIN=$shipped tests/differential/swaps.sh ;;
        upgrade | rollouts | edge) { [ -n "$previous" ] || build_previous_release; } && "tests/system/machines/$1.sh" "$previous" "$shipped" ;;
        offsite | adopt) "tests/system/machines/$1.sh" "$shipped" ;;
        restore) tests/system/machines/ha.sh "$shipped" ;;
        stock-host) tests/system/vm/run.sh "$shipped" ;;
        first-steps) tests/system/vm/run.sh --blank "$shipped" ;;
    esac
}

# run_group TEST...: runs those that are selected, in turn. Each line of output starts with its test's name.
run_group() {
    local name
    for name; do
        [[ " ${tests[*]} " = *" $name "* ]] || continue
        if run_test "$name" 2>&1 | sed -u "s/^/$name: /"; then touch "$work/$name.passed"; fi
    done
}

mkdir -p "$out" "$target"
work=$(mktemp -d "$target/release.XXXXXX")
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
shipped=$work/programs
deploy/package/build.sh --portable --out "$out" "${bin[@]}"
list_dependencies > "$out/dependencies.tsv"
unlicensed=$(awk -F'\t' '$3 == "" {print $1}' "$out/dependencies.tsv")
[ -z "$unlicensed" ] || fail "these crates state no licence: ${unlicensed//$'\n'/ }"
unpack_programs

if [ ${#tests[@]} != 0 ]; then
    PATH=$(tests/harness/reference/fetch.sh kubernetes):$PATH
    # The upgrade test expects its clients beside the programs.
    ln "$target"/debug/{bench,false-worker} "$shipped/"
fi
# Tests mostly wait, so two groups run side by side. Those with machines in memory are all in the second.
run_group swaps stock-host first-steps &
run_group rollouts adopt offsite restore edge
wait
# This one checks latencies, so it needs the machine to itself.
run_group upgrade
failed=()
for name in "${tests[@]}"; do [ -e "$work/$name.passed" ] || failed+=("$name"); done
[ ${#failed[@]} = 0 ] || fail "tests failed: ${failed[*]}"
for name in "${all_tests[@]}"; do
    [[ " ${tests[*]} " = *" $name "* ]] || { echo "not a release, because the test $name did not run"; exit 0; }
done
(cd "$out" && sha256sum -- * > "$work/SHA256SUMS")
mv "$work/SHA256SUMS" "$out/"
echo "the release is in $out"
