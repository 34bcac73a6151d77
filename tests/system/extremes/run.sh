#!/usr/bin/env bash
# Sends legal but extreme objects to a throwaway cluster with all add-ons; see README.md.
#   tests/system/extremes/run.sh [--seed N] [--combinations N] [KIND...]
set -euo pipefail
here=$(dirname "$(realpath "$0")")
python=$("$here/../../differential/edge/install.sh")/python
exec "$here/../../cluster.sh" --addons all "$python" -B "$here/main.py" "$@"
