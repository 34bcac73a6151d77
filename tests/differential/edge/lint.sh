#!/usr/bin/env bash
# Checks the format and lints of the Python files here and in the directories below, and the types of those that are not tests.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
bin=$("$here/install.sh")
for dir in "$here" "$here"/../../{system/{extremes,machines},scenarios/websockets} "$here/../../../deploy/envtest"; do
    cd "$dir"
    "$bin/ruff" format --no-cache --config "$here/pyproject.toml" --check .
    "$bin/ruff" check --no-cache --config "$here/pyproject.toml" .
    "$bin/mypy" --cache-dir "$bin/../mypy-cache" --config-file "$here/pyproject.toml" .
done
