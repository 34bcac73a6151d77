#!/usr/bin/env bash
# Checks the crates against deny.toml.
#   tests/tidy/dependencies.sh               licences, banned crates and sources
#   tests/tidy/dependencies.sh advisories    known vulnerabilities; downloads the RustSec database
set -euo pipefail
cd "$(dirname "$(realpath "$0")")/../.."
[ $# -gt 0 ] || set -- licenses bans sources
"$(tests/harness/reference/fetch.sh cargo-deny)/cargo-deny" --locked check "$@"
