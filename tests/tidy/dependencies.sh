#!/usr/bin/env bash
# Checks the crates against deny.toml.
#   tests/tidy/dependencies.sh                       licences, banned crates and sources
#   tests/tidy/dependencies.sh advisories [CLONE]    known vulnerabilities, from a git clone of the RustSec database
# Without a clone, the database is downloaded.
set -euo pipefail
database=
if [[ ${1:-} = advisories && ${2:--} != @(-*|bans|licenses|sources) ]]; then database=$(realpath -e "$2"); fi
cd "$(dirname "$(realpath "$0")")/../.."
[ $# -gt 0 ] || set -- licenses bans sources
deny=("$(tests/harness/reference/fetch.sh cargo-deny)/cargo-deny" --locked check)
[ -n "$database" ] || exec "${deny[@]}" "$@"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# cargo-deny derives this name from the database's address.
git clone --quiet "$database" "$work/advisory-db-3157b0e258782691"
git -C "$database" log -1 --format='The advisories are as of %cs, commit %h.'
sed "s|^\[advisories\]|&\ndb-path = \"$work\"|" deny.toml > "$work/deny.toml"
"${deny[@]}" --disable-fetch --config "$work/deny.toml" advisories
