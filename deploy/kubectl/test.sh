#!/usr/bin/env bash
# Tests which kubectl ends up on the PATH, and that a download with another checksum is refused. Needs no network.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/system/machines/assert.sh
. "$here/../../tests/system/machines/assert.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work"/{local,system,ours,tools}
for tool in sed readlink sort head rm mkdir ln; do ln -s "$(command -v $tool)" "$work/tools/"; done

# fake DIR VERSION
fake() {
    rm -f "$work/$1/kubectl"
    printf '#!/bin/sh\necho '\''"gitVersion": "v%s",'\''\n' "$2" > "$work/$1/kubectl"
    chmod +x "$work/$1/kubectl"
}
on_host() { KEELSON_LINK_DIR=$work/local PATH=$work/local:$work/system:$work/tools "$@"; }
link() { on_host "$here/link.sh" "$1" "$work/ours/kubectl"; }
chosen() { link add && shows "\"v$1\"" on_host /bin/sh -c kubectl; }

fake ours 1.34.3
on_host "$here/link.sh" wanted 1.34.3
chosen 1.34.3
fake system 1.9.11
chosen 1.34.3
fake system 1.34.10-eks-1
chosen 1.34.10-eks-1
fails_with '' on_host "$here/link.sh" wanted 1.34.3
fake system 1.20.2
chosen 1.34.3
link remove
test ! -L "$work/local/kubectl"
fake local 1.20.2
shows 'is older' link add
link remove
chosen 1.20.2 2> /dev/null
say "the newer kubectl wins, and the administrator's own file stays"

read -r _ _ _ path <<< "$(grep '^amd64 ' "$here/pins")"
install -D "$0" "$work/channel/$path"
CARGO_TARGET_DIR=$work/target KEELSON_CONDA_CHANNEL=file://$work/channel fails_with 'pinned checksum' "$here/fetch.sh" amd64
equals '' find "$work/target" -type f
say "a false download is refused"
