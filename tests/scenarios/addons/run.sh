#!/usr/bin/env bash
# Runs the transcripts in this directory, one at a time, on a throwaway cluster with all add-ons. Needs root.
#   tests/scenarios/addons/run.sh [NAME...]
# Build first, as tests/scenarios/README.md shows.
# The transcript opensearch is slow. It runs only if named, and needs micromamba or a conda environment in OPENSEARCH.
# The test acme is a script that needs pebble and no cluster. It runs only if it is the one name given.
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../../.."
[ "$*" != acme ] || exec tests/scenarios/addons/acme.sh
PROMETHEUS=$(tests/harness/reference/fetch.sh prometheus)
RSYSLOG=$(tests/harness/reference/fetch.sh rsyslog)
export PROMETHEUS RSYSLOG=${RSYSLOG%/bin} KEELSON_SUITES=addons
selection='binary(scenarios)'
if [[ " $* " = *' opensearch '* ]]; then
    OPENSEARCH=${OPENSEARCH:-$(dirname "$(tests/harness/reference/fetch.sh opensearch)")}
    export OPENSEARCH
else
    selection+=' - test(opensearch)'
fi
exec tests/cluster.sh --addons all tests/scenarios/run.sh --test-threads 1 -E "$selection" "$@"
