#!/usr/bin/env bash
# Sends legal but extreme objects to a throwaway cluster with all add-ons; see README.md.
#   tests/system/extremes/run.sh [--seed N] [--combinations N] [KIND...]
#   tests/system/extremes/run.sh cost [--seed N] [--bytes N] [--pairs SHARE] [--fields PATTERN] [--verbose] [KIND...]
# UPSTREAM names the components that are upstream's, as in tests/cluster.sh.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
python=$("$here/../../differential/edge/install.sh")/python
[ "${1:-}" != cost ] || exec "$python" -B "$here/cost.py" "${@:2}"
exec "$here/../../cluster.sh" --addons all ${UPSTREAM:+--upstream "$UPSTREAM"} "$python" -B "$here/main.py" "$@"
