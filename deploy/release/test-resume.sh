#!/usr/bin/env bash
# Tests which tests release.sh runs and when it calls the result a release, in a copy whose build and tests are mocks.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/system/machines/assert.sh
. "$here/../../tests/system/machines/assert.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
repo=$work/repo out=$work/out
export WORK=$work KEELSON_SPEC=$work/spec CARGO_TARGET_DIR=$work/target PATH=$work/path:$PATH

# mock FILE: a script with the body on standard input.
mock() { { echo '#!/usr/bin/env bash' && cat; } | install -D /dev/stdin "$1"; }

create_repository() {
    local script
    install -D "$here/../release.sh" "$repo/deploy/release.sh"
    install -D -t "$repo/deploy/lib" "$here"/../lib/{build,needs}.sh
    for script in "$work"/target/debug/{bench,false-worker} "$work"/path/{qemu-system-x86_64,gpg,gpgv,apt-ftparchive,rpmsign,createrepo_c} \
        "$work/deb/usr"/{lib/keelson/bin/kubeadm,share/doc/keelson/sbom.cdx.json}; do
        mock "$script" <<< 'echo /usr/bin'
    done
    mock "$repo/tests/harness/reference/fetch.sh" << 'END'
[ "$1" != "${FAIL:-}" ] && echo /usr/bin
END
    install -D /dev/null "$KEELSON_SPEC/gateway-api/httproutes.yaml"
    mock "$work/path/cargo" <<< 'echo serde v1 MIT'
    printf 'Package: keelson\nVersion: 1\nArchitecture: all\n' | install -D -m 644 /dev/stdin "$work/deb/DEBIAN/control"
    mock "$repo/deploy/package/build.sh" << 'END'
echo build >> "$WORK/ran"
dpkg-deb --build "$WORK/deb" "$3/keelson_1_$(dpkg --print-architecture).deb"
END
    for script in cluster differential/swaps system/vm/run \
        system/machines/{upgrade,rollouts,minor-upgrade,edge,offsite,adopt,download,ha}; do
        mock "$repo/tests/$script.sh" << 'END'
name=$(basename "$0" .sh)
echo "$name" >> "$WORK/ran"
[ "$name" != "${INTERRUPT:-}" ] || kill -TERM "$(< "$WORK/pid")"
[ "$name" != "${FAIL:-}" ] && [ "$name" != "${INTERRUPT:-}" ]
END
    done
    git init --quiet "$repo"
    commit
}

commit() { git -C "$repo" -c user.name=test -c user.email=test@example.com commit --quiet --allow-empty -m "$RANDOM"; }

release() (
    : > "$work/ran"
    echo $BASHPID > "$work/pid"
    exec "$repo/deploy/release.sh" --bin-dir "$work" --previous "$work" --older "$work" --out "$out" "$@"
)

ran() { sort "$work/ran" | xargs; }

completes_an_interrupted_run() {
    fails_with 'has no complete packages' release --resume
    shows 'not a release' release --only swaps,download
    equals 'build download swaps' ran
    fails_with 'is not empty' release
    INTERRUPT=offsite fails_with 'adopt passed' release --resume --only download,adopt,offsite,edge
    equals 'adopt offsite' ran
    [ ! -e "$out/SHA256SUMS" ]
    shows 'the release is in' release --resume
    equals 'cluster edge ha minor-upgrade offsite rollouts run run upgrade upgrade' ran
    (cd "$out" && sha256sum --quiet --check SHA256SUMS)
    fails_with 'is complete' release --resume
}

keeps_a_failure() {
    FAIL=edge fails_with 'tests failed: edge' release --only edge
    fails_with 'tests failed: edge' release --resume
    [[ $(ran) != *edge* && ! -e $out/SHA256SUMS ]]
}

refuses_other_packages_or_another_commit() {
    shows 'not a release' release --only none
    touch "$out/other.deb"
    fails_with 'have changed' release --resume
    rm "$out/other.deb"
    shows 'not a release' release --resume --only none
    commit
    fails_with 'have changed' release --resume
}

reports_missing_needs_before_the_build() {
    FAIL=opensearch fails_with 'cannot fetch opensearch' release
    equals '' ran
    KEELSON_SPEC=$work/none fails_with 'CRDs are missing' release
    equals '' ran
    FAIL=opensearch KEELSON_SPEC=$work/none shows 'swaps passed' release --only swaps
}

create_repository
for test in completes_an_interrupted_run keeps_a_failure refuses_other_packages_or_another_commit \
    reports_missing_needs_before_the_build; do
    rm -rf "$out"
    $test
    say "$test"
done
