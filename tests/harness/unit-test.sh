#!/usr/bin/env bash
# Runs unit tests of one library from the workspace's build. `cargo test -p` would compile its dependencies again.
#   unit-test.sh LIBRARY FILTER
set -euo pipefail
library=${1:?usage: unit-test.sh LIBRARY FILTER} filter=${2:?name a test}
cd "$(dirname "$0")/../.."
# shellcheck source=deploy/lib/build.sh
. deploy/lib/build.sh
artifact=$(cargo test --workspace "${shipped_features[@]}" --frozen --lib --no-run --message-format json |
    jq -c --arg name "$library" 'select(.target.name == $name and .executable != null and .profile.test)')
program=$(jq -er .executable <<< "$artifact")
cd "$(dirname "$(jq -r .manifest_path <<< "$artifact")")"
[[ $("$program" --list "$filter") = *': test'* ]] || { echo "$library has no test $filter" >&2; exit 1; }
exec "$program" --nocapture "$filter"
