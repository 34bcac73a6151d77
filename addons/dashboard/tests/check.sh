#!/usr/bin/env bash
# Checks the dashboard's page: formatting, vendored bundles, types, lints and unit tests. Needs Node.js 26 or later and npm.
set -euo pipefail
cd "$(dirname "$0")/.."
tests/install.sh
PATH=$PWD/node_modules/.bin:$PATH
prettier --check --log-level warn .
node vendor/build.js --check
tsc
eslint --max-warnings 0
node --test --test-reporter=spec tests/unit/*.test.js
