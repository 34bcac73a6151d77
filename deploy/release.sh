#!/usr/bin/env bash
# Builds a release if tests/run.sh status shows a pass for every suite, and tests its installation and upgrade. Needs root.
#   deploy/release.sh [OPTION...]
#     --since COMMIT    accept the long suites' passes from this commit or later (default: only those of today's code)
#     --advisories DIR  check the crates against this git clone of the RustSec database (default: download it)
#     --previous DIR    the programs of the last release, for the upgrade tests (default: build them)
#     --older DIR       those of the release before it, for upgrade-older (default: build them)
#     --bin-dir DIR     package these programs instead of building a release
#     --pgo             optimize the API server and the store with a profile
#     --out DIR         output directory (default: target/dist)
#     --cross ARCH      also compile and package for amd64 or arm64; no test runs those programs
#     --only TEST,...   run these tests on the packages instead of download, upgrade and first-steps: those three, the suites
#                       with the option release in tests/suites.tsv, or none
#     --resume          keep the packages in the output directory, and run only the tests that have no result for them
#     --url URL         publish: the address under which users will reach the download site
#     --key KEY         publish: the signing key in GnuPG's keyring
#     --site DIR        publish: the site's directory, new or with earlier releases (default: target/site)
#     --valid-days N    publish: how long clients accept the site's indexes (default: 30)
# SHA256SUMS and then the site are written last, and only if all tests have passed. See also deploy/release/publish.sh --help.
set -euo pipefail
repo=$(cd "$(dirname "$0")/.." && pwd)
target=$(realpath -m "${CARGO_TARGET_DIR:-$repo/target}")
. "$repo/deploy/lib/build.sh"
. "$repo/deploy/lib/needs.sh"

required=(download upgrade first-steps)
mapfile -t all_tests < <(printf '%s\n' "${required[@]}" && awk -F '\t' '$7 ~ /(^| )release( |$)/ { print $1 }' "$repo/tests/suites.tsv")
tests=("${required[@]}") since=() advisories=() cross='' bin=() pgo=() out=$target/dist publish=() signing_key=() resume=no is_partial=no
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --since) since=(--since "${2:?--since needs a commit}"); shift ;;
        --previous) KEELSON_PREVIOUS_BIN=$(realpath -e "${2:?--previous needs a directory}"); export KEELSON_PREVIOUS_BIN; shift ;;
        --older) KEELSON_OLDER_BIN=$(realpath -e "${2:?--older needs a directory}"); export KEELSON_OLDER_BIN; shift ;;
        --advisories) advisories=("$(realpath -e "${2:?--advisories needs a directory}")"); shift ;;
        --pgo) pgo=(--pgo) ;;
        --cross) cross=${2:?--cross needs an architecture}; shift ;;
        --key) signing_key=(--key "${2:?--key needs a value}"); publish+=("${signing_key[@]}"); shift ;;
        --url | --valid-days) publish+=("$1" "${2:?$1 needs a value}"); shift ;;
        --site) publish+=(--site "$(realpath -m "${2:?--site needs a directory}")"); shift ;;
        --bin-dir) bin=(--bin-dir "$(realpath -e "${2:?--bin-dir needs a directory}")"); shift ;;
        --out) out=$(realpath -m "${2:?--out needs a directory}"); shift ;;
        --only) IFS=, read -ra tests <<< "${2:?--only needs a list}"; is_partial=yes; shift ;;
        --resume) resume=yes ;;
        -h | --help) sed -n '2,19s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
[ "${tests[*]}" != none ] || tests=()
for name in "${tests[@]}"; do
    [[ " ${all_tests[*]} " = *" $name "* ]] || fail "unknown test $name: use ${all_tests[*]}"
done
cd "$repo"
[ ${#bin[@]} != 0 ] || [ -z "$(git status --porcelain)" ] || fail "the tree has uncommitted changes"
[ ${#bin[@]} != 0 ] || need rpmbuild rpm
results=$out/.results
# What the tests' results hold for. The archives that are made from the packages have checksums of their own.
inputs() { git ls-files --stage -- ':!tests/results.tsv' | sha256sum; (cd "$out" && sha256sum -- * | grep -vE ' keelson-(envtest|node)-'); }
if [ $resume = no ]; then
    [ -z "$(ls -A "$out" 2> /dev/null)" ] || fail "$out is not empty: remove it, or continue with --resume"
else
    [ ! -e "$out/SHA256SUMS" ] || fail "the release in $out is complete"
    [ -e "$results/inputs" ] || fail "$out has no complete packages: remove it, and run without --resume"
    inputs | cmp -s - "$results/inputs" || fail "the sources or the packages have changed since $out was built"
    remaining=()
    for name in "${tests[@]}"; do [ -e "$results/$name" ] || remaining+=("$name"); done
    tests=("${remaining[@]}")
fi
need jq jq
need debootstrap debootstrap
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

# Prints the suites that lack a pass, and fails if there are any.
check_table() { tests/run.sh status "${since[@]}" | awk '$2 != "passed"' >&2; }

check_advisories() {
    tests/tidy/dependencies.sh advisories "${advisories[@]}" || fail "the crates have advisories, or no database: see --advisories"
}

# The commit and date that the programs report. The date is the commit's, which keeps builds reproducible.
name_the_build() {
    KEELSON_GIT_COMMIT=$(git rev-parse HEAD)
    KEELSON_BUILD_DATE=$(TZ=UTC git log -1 --date=format-local:%Y-%m-%dT%H:%M:%SZ --format=%cd)
    export KEELSON_GIT_COMMIT KEELSON_GIT_TREE_STATE=clean KEELSON_BUILD_DATE
}

# Prints the name, version and licence of each third-party crate in the programs.
list_dependencies() {
    printf 'crate\tversion\tlicence\n'
    cargo tree --locked --edges normal --prefix none --format '{p} {l}' "${shipped_packages[@]/#/--package=}" |
        sed 's/ (\*)$//; s/ (proc-macro)//' | grep -vF " ($repo/" | sed -E '/^$/d; s/ v([^ ]+) ?/\t\1\t/' | sort -u
}

build_packages() (
    name_the_build
    deploy/package/build.sh --portable --out "$out" "${bin[@]}" "${pgo[@]}" "${signing_key[@]}"
    [ -z "$cross" ] || deploy/package/build.sh --portable --out "$out" --arch "$cross" "${signing_key[@]}"
    list_dependencies > "$out/dependencies.tsv"
    unlicensed=$(awk -F'\t' '$3 == "" {print $1}' "$out/dependencies.tsv")
    [ -z "$unlicensed" ] || fail "these crates state no licence: ${unlicensed//$'\n'/ }"
    inputs | install -D -m 644 /dev/stdin "$results/inputs"
)

# build_archive envtest|node-image PACKAGE: unless an earlier run has built it.
build_archive() {
    local checksum=$results/$1-${2##*/}.sha256 archive
    if [ -e "$checksum" ]; then
        (cd "$out" && sha256sum --quiet --check "$checksum") || fail "an archive has changed since $out was built"
        return
    fi
    mkdir "$work/archive"
    "deploy/$1/build.sh" --package "$2" --out "$work/archive" || fail "deploy/$1/build.sh failed: continue with --resume"
    archive=$(ls "$work/archive")
    [[ $archive != keelson-envtest-*-$host.tar.gz ]] || deploy/envtest/test.sh "$work/archive/$archive" || fail "$archive does not work"
    mv "$work/archive/$archive" "$out/"
    rmdir "$work/archive"
    (cd "$out" && sha256sum "$archive") > "$checksum.new"
    mv "$checksum.new" "$checksum"
}

build_archives() {
    local -A cpus=([amd64]=x86_64 [arm64]=aarch64)
    local package arch
    for package in "$out"/keelson_*.deb; do
        arch=${package##*_} arch=${arch%.deb}
        build_archive envtest "$package"
        if [[ $arch = "$host" || -e /proc/sys/fs/binfmt_misc/qemu-${cpus[$arch]} ]]; then
            build_archive node-image "$package"
        else
            echo "warning: building no node image for $arch: it needs qemu-user-static in binfmt_misc" >&2
        fi
    done
}

# The packaged programs. Links become hard links, because some tests copy single programs.
unpack_programs() {
    local program
    dpkg-deb --extract "$out"/keelson_*_"$host".deb "$work/package"
    [ -e "$work/package/usr/share/doc/keelson/sbom.cdx.json" ] || fail "the package lacks the licence texts and the SBOM"
    for program in "$work"/package/usr/lib/keelson/bin/*; do ln -L "$program" "$shipped/"; done
}

# run_suites [--prepare] TEST...: here first-steps is the suite with a virtual machine.
run_suites() { KEELSON_OPTIMIZED_BIN=$shipped tests/run.sh "${@/%first-steps/first-steps-vm}"; }

run_test() {
    local began=$SECONDS result=passed
    run_suites "$1" || case $? in 129 | 130 | 143) exit 130 ;; *) result=failed ;; esac
    echo "$1 $result after $((SECONDS - began)) s" | tee "$work/result"
    mv "$work/result" "$results/$1"
}

if [ $is_partial = no ]; then
    check_table || fail "not every suite has passed: run tests/run.sh due"
    check_advisories
fi
mkdir -p "$out" "$target"
work=$(mktemp -d "$target/release.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
chmod 755 "$work"
shipped=$work/programs
mkdir "$shipped"
# A test's failure is final, so a missing program or a failed download must not cause one.
[ ${#tests[@]} = 0 ] || run_suites --prepare "${tests[@]}" || fail "cannot prepare the tests"
[ $resume = yes ] || build_packages
unpack_programs
build_archives
for name in "${tests[@]}"; do run_test "$name"; done

failed=() missing=()
for name in "${all_tests[@]}"; do
    if [ -e "$results/$name" ]; then
        grep "^$name passed" "$results/$name" || failed+=("$name")
    elif [[ " ${required[*]} " = *" $name "* ]]; then
        missing+=("$name")
    fi
done
[ ${#failed[@]} = 0 ] || fail "tests failed: ${failed[*]}"
[ ${#missing[@]} = 0 ] || { echo "not a release, because these tests have not run: ${missing[*]}"; exit 0; }
if [ $is_partial = yes ]; then
    check_table || { echo "not a release, because not every suite has passed"; exit 0; }
    check_advisories
fi
(cd "$out" && sha256sum -- * > "$work/SHA256SUMS")
mv "$work/SHA256SUMS" "$out/"
echo "the release is in $out"
if [ ${#publish[@]} = 0 ]; then
    echo "no download site was written: deploy/release/publish.sh adds this release to one"
else
    "${publish[@]}" "$out" || fail "the release passed, but is not published: run ${publish[*]} $out"
fi
