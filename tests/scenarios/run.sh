#!/usr/bin/env bash
# Runs transcripts against the cluster of tests/cluster.sh. The arguments are those of `cargo nextest run`.
#   tests/cluster.sh tests/scenarios/run.sh [NAME...]
# tests/run.sh describes the built test program in KEELSON_SCENARIOS, so that nextest does not wait for a running build.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
[ -z "${KEELSON_SCENARIOS:-}" ] || exec cargo nextest run --binaries-metadata "$KEELSON_SCENARIOS" "$@"
exec cargo nextest run --workspace "${shipped_features[@]}" --frozen --test scenarios "$@"
