#!/usr/bin/env bash
# Fails if a public Rust item of a release is gone or has changed incompatibly. Installs cargo-semver-checks if needed.
#   tests/tidy/semver.sh [COMMIT]      default: the last release
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
. deploy/lib/build.sh
release=$(git rev-parse --short "${1:-$last_release}")
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/semver")
PATH=$PATH:$work/bin
command -v cargo-semver-checks > /dev/null || cargo install --locked --root "$work" cargo-semver-checks

# describe TREE OUT: writes one JSON file for each library, except those under tests/. cargo-semver-checks would do
# this itself, but it compiles the dependencies again for every crate.
describe() {
    local excluded
    mapfile -t excluded < <(cargo metadata --manifest-path "$1/Cargo.toml" --no-deps --format-version 1 |
        jq -r '(.workspace_root + "/tests/") as $tests | .packages[] | select(.manifest_path | startswith($tests)) | .name')
    rm -rf "$2" "$work/build/doc"
    # Both trees share the dependencies' build, but not that of their own crates.
    cargo metadata --manifest-path "$1/Cargo.toml" --no-deps --format-version 1 | jq -r '"--package=" + .packages[].name' |
        xargs cargo clean --quiet --manifest-path "$1/Cargo.toml" --target-dir "$work/build"
    RUSTC_BOOTSTRAP=1 CARGO_INCREMENTAL=0 \
        RUSTDOCFLAGS='-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow' \
        cargo doc --quiet --locked --manifest-path "$1/Cargo.toml" --target-dir "$work/build" --workspace --lib --no-deps \
        "${excluded[@]/#/--exclude=}"
    mv "$work/build/doc" "$2"
}

# inline LIBRARY OUT: writes today's library together with those that it re-exports from, so that moved items are compared too.
inline() {
    local source added=("$1")
    cp "$work/current/$1.json" "$2" || return
    while source=$(reexported_from "$2" | grep -vxF "${added[@]/#/-e}" -m 1); [ -n "$source" ]; do
        added+=("$source")
        [ -e "$work/current/$source.json" ] || continue
        jq -c -n -f tests/tidy/semver-inline.jq "$2" "$work/current/$source.json" > "$2.new" && mv "$2.new" "$2" || return
    done
}

reexported_from() {
    jq -r '.paths as $paths | [.index[] | select(.visibility == "public") | $paths[.inner.use.id | tostring]
        | select(. != null and .crate_id != 0) | .path[0]] | unique[]' "$1"
}

if [ ! -d "$work/$release" ]; then
    tree=$(mktemp -d)
    trap 'rm -rf "$tree"' EXIT
    git archive "$release" | tar -x -C "$tree"
    describe "$tree" "$work/$release"
fi
describe "$PWD" "$work/current"

broken=()
for old in "$work/$release"/*.json; do
    name=$(basename "$old" .json)
    echo "--- $name"
    inline "$name" "$work/inlined.json" &&
        cargo semver-checks --baseline-rustdoc "$old" --current-rustdoc "$work/inlined.json" --release-type minor ||
        broken+=("$name")
done
[ ${#broken[@]} = 0 ] || { echo "incompatible with $release: ${broken[*]}" >&2; exit 1; }
echo "all libraries are compatible with $release"
