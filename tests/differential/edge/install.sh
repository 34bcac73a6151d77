#!/usr/bin/env bash
# Installs requirements.txt into a virtual environment in the build directory, and prints its bin directory.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
venv=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../../target}/reference/edge")
mkdir -p "$venv"
exec 9> "$venv/lock"
flock 9
if ! cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
    python3 -m venv "$venv" >&2
    "$venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$here/requirements.txt" >&2
    cp "$here/requirements.txt" "$venv/"
fi
printf '%s\n' "$venv/bin"
