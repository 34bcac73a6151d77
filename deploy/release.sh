#!/usr/bin/env bash
# Builds a release and runs the long tests on the programs that it ships. Needs root, and one run of tests/run.sh.
#   deploy/release.sh [OPTION...]
#     --previous DIR    the programs of the last release, for the upgrade tests (default: build them)
#     --older DIR       those of the release before it, for upgrade-older and minor-upgrade (default: build them)
#     --bin-dir DIR     package these programs instead of building a release
#     --out DIR         output directory (default: target/dist)
#     --cross ARCH      also compile and package for amd64 or arm64; no test runs those programs
#     --only TEST,...   run only these tests: swaps, upgrade, upgrade-older, restore, stock-host, first-steps, download, rollouts,
#                       minor-upgrade, offsite, adopt, edge, endurance, or none
#     --resume          keep the packages in the output directory, and run only the tests that have no result for them
#     --url URL         publish: the address under which users will reach the download site
#     --key KEY         publish: the signing key in GnuPG's keyring
#     --site DIR        publish: the site's directory, new or with earlier releases (default: target/site)
#     --valid-days N    publish: how long clients accept the site's indexes (default: 30)
# SHA256SUMS and then the site are written last, and only if all tests have passed. See also deploy/release/publish.sh --help.
set -euo pipefail
repo=$(cd "$(dirname "$0")/.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")
# shellcheck source=deploy/lib/build.sh
. "$repo/deploy/lib/build.sh"
# shellcheck source=deploy/lib/needs.sh
. "$repo/deploy/lib/needs.sh"
fail() { echo "error: $*" >&2; exit 1; }

all_tests=(swaps upgrade upgrade-older restore stock-host first-steps download rollouts minor-upgrade offsite adopt edge endurance)
tests=("${all_tests[@]}") previous='' older='' cross='' bin=() out=$target/dist publish=() resume=no
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --previous) previous=$(realpath -e "${2:?--previous needs a directory}"); shift ;;
        --older) older=$(realpath -e "${2:?--older needs a directory}"); shift ;;
        --cross) cross=${2:?--cross needs an architecture}; shift ;;
        --url | --key | --valid-days) publish+=("$1" "${2:?$1 needs a value}"); shift ;;
        --site) publish+=(--site "$(realpath -m "${2:?--site needs a directory}")"); shift ;;
        --bin-dir) bin=(--bin-dir "$(realpath -e "${2:?--bin-dir needs a directory}")"); shift ;;
        --out) out=$(realpath -m "${2:?--out needs a directory}"); shift ;;
        --only) IFS=, read -ra tests <<< "${2:?--only needs a list}"; shift ;;
        --resume) resume=yes ;;
        -h | --help) sed -n '2,16s/^# //p' "$0"; exit 0 ;;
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
[ ${#bin[@]} != 0 ] || need rpmbuild rpm
results=$out/.results
# What the tests' results hold for.
inputs() { git rev-parse HEAD 2> /dev/null || true; (cd "$out" && sha256sum -- *); }
if [ $resume = no ]; then
    [ -z "$(ls -A "$out" 2> /dev/null)" ] || fail "$out is not empty: remove it, or continue with --resume"
else
    [ ! -e "$out/SHA256SUMS" ] || fail "the release in $out is complete"
    [ -e "$results/inputs" ] || fail "$out has no complete packages: remove it, and run without --resume"
    inputs | cmp -s - "$results/inputs" || fail "the commit or the packages have changed since $out was built"
    remaining=()
    for name in "${tests[@]}"; do [ -e "$results/$name" ] || remaining+=("$name"); done
    tests=("${remaining[@]}")
fi
need jq jq
host=$(dpkg --print-architecture)
case $cross in
    '') ;;
    "$host") fail "--cross needs another architecture than this machine's" ;;
    amd64 | arm64) [ ${#bin[@]} = 0 ] || fail "--cross compiles, so it cannot be combined with --bin-dir" ;;
    *) fail "unknown architecture $cross: use amd64 or arm64" ;;
esac
if [ ${#publish[@]} != 0 ]; then
    publish=(deploy/release/publish.sh --site "$target/site" "${publish[@]}")
    "${publish[@]}" --check
fi

# selects TEST...: whether any of them will run.
selects() {
    local name
    for name; do [[ " ${tests[*]} " != *" $name "* ]] || return 0; done
    return 1
}

# A test's failure is final, so a missing program or a failed download must not cause one.
check_test_needs() {
    local name references=(kubernetes etcd)
    [ -x "$target/debug/false-worker" ] || fail "the tests' programs are missing: run tests/run.sh"
    if selects stock-host first-steps; then need qemu-system-x86_64 qemu-system-x86; fi
    if selects download; then need_publishing_tools; fi
    if selects edge; then find_route_crd > /dev/null; fi
    if selects upgrade upgrade-older && [ -z "${OPENSEARCH:-}" ]; then references+=(opensearch); fi
    if selects offsite; then references+=(age seaweedfs); fi
    if selects adopt; then references+=(coredns); fi
    for name in "${references[@]}"; do
        tests/harness/reference/fetch.sh "$name" > /dev/null || fail "cannot fetch $name"
    done
}

# Prints the name, version and licence of each third-party crate in the programs.
list_dependencies() {
    printf 'crate\tversion\tlicence\n'
    cargo tree --locked --edges normal --prefix none --format '{p} {l}' "${shipped_packages[@]/#/--package=}" |
        sed 's/ (\*)$//; s/ (proc-macro)//' | grep -vF " ($repo/" | sed -E '/^$/d; s/ v([^ ]+) ?/\t\1\t/' | sort -u
}

build_packages() {
    local unlicensed
    deploy/package/build.sh --portable --out "$out" "${bin[@]:---pgo}"
    [ -z "$cross" ] || deploy/package/build.sh --portable --out "$out" --arch "$cross"
    list_dependencies > "$out/dependencies.tsv"
    unlicensed=$(awk -F'\t' '$3 == "" {print $1}' "$out/dependencies.tsv")
    [ -z "$unlicensed" ] || fail "these crates state no licence: ${unlicensed//$'\n'/ }"
    inputs | install -D -m 644 /dev/stdin "$results/inputs"
}

# The packaged programs. Links become hard links, because some tests copy single programs.
unpack_programs() {
    local program
    dpkg-deb --extract "$out"/keelson_*_"$host".deb "$work/package"
    [ -e "$work/package/usr/share/doc/keelson/sbom.cdx.json" ] || fail "the package lacks the licence texts and the SBOM"
    mkdir "$shipped"
    for program in "$work"/package/usr/lib/keelson/bin/*; do ln -L "$program" "$shipped/"; done
}

# Compiling beside the tests would make them miss their timeouts.
prepare_tests() {
    local bench=${bin[1]:-$target/optimized}/bench
    PATH=$(tests/harness/reference/fetch.sh kubernetes):$PATH
    if selects upgrade rollouts edge; then previous=${previous:-$(deploy/release/build-earlier.sh "$last_release")}; fi
    if selects upgrade-older minor-upgrade; then older=${older:-$(deploy/release/build-earlier.sh "$older_release")}; fi
    # The tests expect their clients beside the programs. An unoptimized bench only makes them slower.
    [ -x "$bench" ] || bench=$target/debug/bench
    cp "$bench" "$target/debug/false-worker" "$shipped/"
}

run_test() {
    case $1 in
        swaps) KEELSON_BIN=$shipped tests/differential/swaps.sh ;;
        upgrade | rollouts | edge) "tests/system/machines/$1.sh" "$previous" "$shipped" ;;
        upgrade-older) tests/system/machines/upgrade.sh "$older" "$shipped" ;;
        # The last release already has this Kubernetes version.
        minor-upgrade) tests/system/machines/minor-upgrade.sh "$older" "$shipped" ;;
        offsite | adopt | download) "tests/system/machines/$1.sh" "$shipped" ;;
        endurance) KEELSON_BIN=$shipped tests/cluster.sh --addons all tests/system/endurance/run.sh "$shipped/bench" ;;
        restore) tests/system/machines/ha.sh "$shipped" ;;
        stock-host) tests/system/vm/run.sh "$shipped" ;;
        first-steps) tests/system/vm/run.sh --blank "$shipped" ;;
    esac
}

# run_group TEST...: runs those that are selected, in turn. Each line of output starts with its test's name.
run_group() {
    local name began result
    for name; do
        selects "$name" || continue
        began=$SECONDS result=passed
        run_test "$name" 2>&1 | sed -u "s/^/$name: /" || result=failed
        # After an interruption $work is gone, so the test gets no result.
        echo "$name $result after $((SECONDS - began)) s" | tee "$work/result.$name"
        mv "$work/result.$name" "$results/$name"
    done
}

[ ${#tests[@]} = 0 ] || check_test_needs
mkdir -p "$out" "$target"
work=$(mktemp -d "$target/release.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
chmod 755 "$work"
shipped=$work/programs
[ $resume = yes ] || build_packages
unpack_programs

[ ${#tests[@]} = 0 ] || prepare_tests
# Tests mostly wait, so two groups run side by side. Those with machines in memory are all in the second.
run_group swaps stock-host first-steps &
run_group rollouts minor-upgrade adopt offsite restore edge download
wait
# These check latencies or need an even pace, so they have the machine to themselves.
run_group upgrade upgrade-older endurance
failed=() missing=()
for name in "${all_tests[@]}"; do
    if [ ! -e "$results/$name" ] && ! selects "$name"; then
        missing+=("$name")
    elif ! grep -s "^$name passed" "$results/$name"; then
        failed+=("$name")
    fi
done
[ ${#failed[@]} = 0 ] || fail "tests failed: ${failed[*]}"
[ ${#missing[@]} = 0 ] || { echo "not a release, because these tests have not run: ${missing[*]}"; exit 0; }
(cd "$out" && sha256sum -- * > "$work/SHA256SUMS")
mv "$work/SHA256SUMS" "$out/"
echo "the release is in $out"
if [ ${#publish[@]} = 0 ]; then
    echo "no download site was written: deploy/release/publish.sh adds this release to one"
else
    "${publish[@]}" "$out" || fail "the release passed, but is not published: run ${publish[*]} $out"
fi
