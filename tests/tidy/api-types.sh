#!/usr/bin/env bash
# Checks that the shipped build has the served Kubernetes version's types, and that the default build has 1.36's.
#   tests/tidy/api-types.sh            compares the features that Cargo resolves
#   tests/tidy/api-types.sh compile    also compiles the default build, and an outside program that depends on the crates
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
# shellcheck source=tests/system/machines/assert.sh
. tests/system/machines/assert.sh
[[ $# = 0 || $* = compile ]] || { echo "usage: api-types.sh [compile]" >&2; exit 2; }

# features CARGO OPTION...: those of k8s-openapi.
features() { cargo tree --quiet --locked --invert k8s-openapi --depth 0 --format '{f}' "$@"; }

# Prints the crates that use k8s-openapi, also through others of ours, but would get no version of it when built alone.
crates_without_a_version() {
    cargo metadata --no-deps --format-version 1 | jq -r '
        [.packages[] | select(.features.default) | .name + "/default"] as $defaults | .packages[]
        | [.dependencies[].name | . + "/default", . + "/v1_36" | select(IN($defaults[], "k8s-openapi/v1_36"))] as $ways
        | select($ways != [] and $ways - (.features.default // []) == $ways) | .name'
}

equals v1_37 features --workspace "${shipped_features[@]}"
equals v1_37 features "${shipped_packages[@]/#/--package=}" "${shipped_features[@]}"
equals v1_36 features --workspace
equals '' crates_without_a_version
[ $# != 0 ] || exit 0

work=$(realpath -m "${CARGO_TARGET_DIR:-target}/api-types")
cargo check --locked --workspace --all-targets --target-dir "$work/build"

mkdir -p "$work/dependent"
cp Cargo.lock "$work/dependent/"
cat > "$work/dependent/Cargo.toml" << END
[workspace]

[package]
name = "dependent"
edition = "2024"

[[bin]]
name = "dependent"
path = "$PWD/tests/fixtures/dependent/main.rs"

[dependencies]
k8s-openapi = { version = "0.29", features = ["v1_36"], optional = true }
keelson-rules.path = "$PWD/lib/rules"
kube-controller-manager.path = "$PWD/controller-manager"
END
for own in '' k8s-openapi; do
    cargo check --offline --manifest-path "$work/dependent/Cargo.toml" --features "$own" --target-dir "$work/build"
done
