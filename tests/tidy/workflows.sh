#!/usr/bin/env bash
# Checks the hosted CI's workflows with actionlint, and that they use the minimum Rust version.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
"$(tests/harness/reference/fetch.sh actionlint)/actionlint" .github/workflows/*.yml
minimum=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
images=$(grep -ho 'rust:[^ ]*' .github/workflows/*.yml | sort -u)
[ "$images" = "rust:$minimum-bookworm" ] || { echo "the workflows use $images, but Cargo.toml asks for Rust $minimum" >&2; exit 1; }
