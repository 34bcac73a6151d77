#!/usr/bin/env bash
# Runs third-party programs that come as packages against a throwaway cluster, one transcript at a time. Needs root.
#   tests/scenarios/programs/run.sh [NAME...]
# Build first, as tests/scenarios/README.md shows.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../../.."
PROGRAMS=$(tests/harness/reference/fetch.sh programs)
POSTGRESQL=$(tests/harness/reference/fetch.sh postgresql)
PROMETHEUS=$(tests/harness/reference/fetch.sh prometheus-full)
export PROGRAMS POSTGRESQL PROMETHEUS KEELSON_SUITES=programs
exec tests/cluster.sh tests/scenarios/run.sh --test-threads 1 "$@"
