#!/usr/bin/env bash
# Tests which tests release.sh runs and when it calls the result a release, in a copy whose build and tests are mocks.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../tests/system/machines/assert.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
repo=$work/repo out=$work/out
export WORK=$work CARGO_TARGET_DIR=$work/target PATH=$work/path:$PATH

# mock FILE: a script with the body on standard input.
mock() { { echo '#!/usr/bin/env bash' && cat; } | install -D /dev/stdin "$1"; }

create_repository() {
    local script
    install -D "$here/../release.sh" "$repo/deploy/release.sh"
    install -D -t "$repo/tests" "$here/../../tests/suites.tsv"
    install -D -t "$repo/deploy/lib" "$here"/../lib/{build,needs}.sh
    for script in "$work/deb/usr"/{lib/keelson/bin/kubeadm,share/doc/keelson/sbom.cdx.json}; do mock "$script" <<< true; done
    mock "$work/path/cargo" <<< 'echo serde v1 MIT'
    printf 'Package: keelson\nVersion: 1\nArchitecture: all\n' | install -D -m 644 /dev/stdin "$work/deb/DEBIAN/control"
    mock "$repo/deploy/package/build.sh" << 'END'
echo build "${@:6}" >> "$WORK/ran"
echo "$KEELSON_GIT_COMMIT" > "$WORK/commit"
dpkg-deb --build "$WORK/deb" "$3/keelson_1_$(dpkg --print-architecture).deb"
END
    mock "$work/path/debootstrap" <<< true
    for script in envtest node-image; do
        mock "$repo/deploy/$script/build.sh" << 'END'
kind=$(basename "${0%/*}")
echo "$kind" >> "$WORK/archives"
echo "$RANDOM" > "$4/keelson-${kind%-image}-1-linux-$(dpkg --print-architecture).tar.gz"
[[ -e $2 && $kind != "${FAIL:-}" ]]
END
    done
    mock "$repo/deploy/envtest/test.sh" << 'END'
[[ -e $1 && ${FAIL:-} != envtest-test ]]
END
    mock "$repo/tests/tidy/dependencies.sh" << 'END'
[ "${2:-}" != "$WORK/deb" ]
END
    mock "$repo/tests/run.sh" << 'END'
case $1 in
    status) [[ -z ${STALE:-} || ${3:-} = "$STALE" ]] || { echo 'data stale'; exit 1; } ;;
    --prepare) [ "${FAIL:-}" != prepare ] ;;
    *)
        [[ -x $KEELSON_OPTIMIZED_BIN/kubeadm && -z ${KEELSON_GIT_COMMIT:-} ]] || exit
        echo "$1" >> "$WORK/ran"
        [ "$1" != "${INTERRUPT:-}" ] || kill -TERM "$(< "$WORK/pid")"
        [[ $1 != "${FAIL:-}" && $1 != "${INTERRUPT:-}" ]]
        ;;
esac
END
    git init --quiet "$repo"
    commit source.rs
}

# commit FILE: commits a new version.
commit() {
    echo "$RANDOM" >> "$repo/$1"
    git -C "$repo" add --all
    git -C "$repo" -c user.name=test -c user.email=test@example.com commit --quiet -m change
}

release() (
    : > "$work/ran"
    : > "$work/archives"
    echo $BASHPID > "$work/pid"
    exec "$repo/deploy/release.sh" --bin-dir "$work" --previous "$work" --older "$work" --out "$out" "$@"
)

ran() { xargs < "$work/ran"; }

repeats_only_the_installation_and_the_upgrade() {
    shows 'the release is in' release
    equals 'build download upgrade first-steps-vm' ran
    equals "$(< "$work/commit")" git -C "$repo" rev-parse HEAD
    env -C "$out" sha256sum --quiet --check SHA256SUMS
    fails_with 'is complete' release --resume
}

needs_a_pass_for_every_suite() {
    export STALE=earlier
    fails_with 'data stale' release
    equals '' ran
    shows 'not a release, because not every suite' release --pgo --only download,upgrade,first-steps
    equals 'build --pgo download upgrade first-steps-vm' ran
    [ ! -e "$out/SHA256SUMS" ]
    shows 'the release is in' release --resume --since earlier
    unset STALE
}

refuses_crates_with_advisories() {
    fails_with 'have advisories' release --advisories "$work/deb"
    equals '' ran
    fails_with 'have advisories' release --advisories "$work/deb" --only download,upgrade,first-steps
    [ ! -e "$out/SHA256SUMS" ]
}

completes_an_interrupted_run() {
    fails_with 'has no complete packages' release --resume
    shows 'not a release' release --only swaps,download
    equals 'build swaps download' ran
    fails_with 'is not empty' release
    INTERRUPT=first-steps-vm fails_with 'upgrade passed' release --resume
    [ ! -e "$out/SHA256SUMS" ]
    shows 'the release is in' release --resume
    equals first-steps-vm ran
}

builds_each_archive_once() {
    FAIL=envtest-test fails_with 'does not work' release
    FAIL=node-image fails_with 'continue with --resume' release --resume
    omits keelson-node ls "$out"
    shows 'not a release' release --resume --only none
    equals node-image cat "$work/archives"
    shows 'the release is in' release --resume
    equals '' cat "$work/archives"
    equals 2 grep -cE ' keelson-(envtest|node)-1-' "$out/SHA256SUMS"
}

refuses_a_changed_archive() {
    shows 'not a release' release --only none
    echo >> "$(compgen -G "$out/keelson-envtest-*")"
    fails_with 'an archive has changed' release --resume
}

keeps_a_failure() {
    FAIL=edge fails_with 'tests failed: edge' release --only edge
    fails_with 'tests failed: edge' release --resume --only edge,download,upgrade,first-steps
    [[ $(ran) != *edge* && ! -e $out/SHA256SUMS ]]
}

refuses_other_packages_or_sources() {
    shows 'not a release' release --only none
    touch "$out/other.deb"
    fails_with 'have changed' release --resume
    rm "$out/other.deb"
    commit tests/results.tsv
    shows 'not a release' release --resume --only none
    commit source.rs
    fails_with 'have changed' release --resume
}

reports_missing_needs_before_the_build() {
    FAIL=prepare fails_with 'cannot prepare' release
    equals '' ran
}

create_repository
for test in repeats_only_the_installation_and_the_upgrade needs_a_pass_for_every_suite completes_an_interrupted_run \
    refuses_crates_with_advisories keeps_a_failure refuses_other_packages_or_sources reports_missing_needs_before_the_build \
    builds_each_archive_once refuses_a_changed_archive; do
    rm -rf "$out"
    $test
    say "$test"
done
