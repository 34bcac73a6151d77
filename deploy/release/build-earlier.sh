#!/usr/bin/env bash
# Builds the unoptimized programs of an earlier release once, for the upgrade tests, and prints their directory.
#   deploy/release/build-earlier.sh COMMIT
set -euo pipefail
commit=${1:?usage: build-earlier.sh COMMIT}
cd "$(dirname "$0")/../.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
dir=$target/previous/$commit

# It reuses the libraries of the tests' build, and so needs this commit's profile and the whole workspace's features.
# The wrapper gives its own crates other file names than this commit's.
build() {
    local bins
    mkdir -p "$dir/source"
    git archive "$commit" | tar -x -C "$dir/source"
    sed -n '/^\[profile.dev.package]/,/^$/p' Cargo.toml > "$dir/profile.toml"
    printf '#!/bin/sh\nexec "$@"\n' | install /dev/stdin "$dir/wrapper"
    cd "$dir/source"
    mapfile -t bins < <(cargo metadata --no-deps --format-version 1 | jq -r '(.workspace_root + "/tests/") as $tests |
        .packages[].targets[] | select(.kind == ["bin"] and (.src_path | startswith($tests) | not)) | "--bin=" + .name')
    CARGO_INCREMENTAL=0 CARGO_BUILD_BUILD_DIR=$target RUSTC_WORKSPACE_WRAPPER=$dir/wrapper \
        cargo build --locked --workspace "${bins[@]}" --config "$dir/profile.toml" --target-dir "$dir"
    rm -r "$dir/source"
    touch "$dir/debug/.done"
}

[ -e "$dir/debug/.done" ] || build >&2
echo "$dir/debug"
