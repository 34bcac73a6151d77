#!/usr/bin/env bash
# Checks the format and lints of all Python files here, and the types of those that are not tests.
set -euo pipefail
bin=$("$(dirname "$(realpath "$0")")/install.sh")
cd "$(dirname "$(realpath "$0")")"
"$bin/ruff" format --no-cache --check .
"$bin/ruff" check --no-cache .
"$bin/mypy" --cache-dir "$bin/../mypy-cache" .
