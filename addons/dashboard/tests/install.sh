#!/usr/bin/env bash
# Installs the pinned development tools into node_modules, unless they are up to date.
set -euo pipefail
cd "$(dirname "$0")/.."
if ! cmp -s package-lock.json node_modules/.installed-lock; then
    npm ci --loglevel=error
    cp package-lock.json node_modules/.installed-lock
fi
