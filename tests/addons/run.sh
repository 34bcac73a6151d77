#!/usr/bin/env bash
# Runs the transcripts in this directory, one at a time, on a throwaway cluster with all add-ons. Needs root.
#   tests/addons/run.sh [NAME...]
# Build first, with `cargo build --workspace --all-targets`.
set -euo pipefail
cd "$(dirname "$0")/../.."
PROMETHEUS=$(tests/reference/fetch.sh prometheus)
RSYSLOG=$(tests/reference/fetch.sh rsyslog)
export PROMETHEUS RSYSLOG=${RSYSLOG%/bin} KEELSON_SUITES=addons
exec tests/cluster.sh --addons all \
    cargo nextest run --workspace --locked --test-threads 1 -E 'binary(scenarios)' "$@"
