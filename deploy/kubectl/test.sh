#!/usr/bin/env bash
# Tests which kubectl is downloaded and which ends up on the PATH. Needs no network.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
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

server=$(sed -n '/^macro_rules! kubernetes_minor/,/^}/s/^ *\([0-9]\+\)$/\1/p' "$here/../../lib/base/src/version.rs")
while read -r arch client; do
    (((${server:?} - client) ** 2 <= 1)) || { echo "kubectl 1.$client for $arch is not supported with 1.$server" >&2; exit 1; }
done < <(awk '$1 ~ /^(amd|arm)64$/ { split($2, parts, "."); print $1, parts[2] }' "$here/pins")
say "the pins are within one minor version of the server"

# pin NAME VERSION: a package in the mirror, and its row for the copy of fetch.sh.
pin() {
    install -D /dev/stdin "$work/package/usr/bin/kubectl" <<< "$2"
    printf 'Package: kubectl\nVersion: %s\nArchitecture: all\n' "$2" | install -D /dev/stdin "$work/package/DEBIAN/control"
    dpkg-deb --build "$work/package" "$work/mirror/$2.deb" > /dev/null 2>&1
    echo "$1 $2 $(sha256sum < "$work/mirror/$2.deb" | cut -d' ' -f1) debian:$2.deb" >> "$work/kubectl/pins"
}
fetch() { CARGO_TARGET_DIR=$work/target "$work/kubectl/fetch.sh" amd64; }
export KEELSON_DEBIAN_MIRROR=file://$work/mirror KEELSON_DOWNLOADS=file://$work/site
mkdir -p "$work"/{mirror,site/maker}
install -D -t "$work/kubectl" "$here/fetch.sh"
install -D -t "$work/lib" "$here/../lib/download.sh"
echo "amd64 1.3.0 $(sha256sum <<< 1.3.0 | cut -d' ' -f1) maker/kubectl" > "$work/kubectl/pins"
pin amd64 1.2.0
pin amd64-fallback 1.0.0

mv "$work/mirror/1.2.0.deb" "$work/"
cp "$0" "$work/mirror/1.2.0.deb"
fails_with 'pinned checksum' fetch
equals '' find "$work/target" -type f
say "a false download is refused"

rm "$work/mirror/1.2.0.deb"
shows 'using kubectl 1.0.0' fetch
equals 1.0.0 cat "$(fetch 2> /dev/null)"
mv "$work/1.2.0.deb" "$work/mirror/"
equals 1.2.0 cat "$(fetch 2> /dev/null)"
rm "$work"/mirror/*
equals 1.2.0 cat "$(fetch 2> /dev/null)"
rm -r "$work/target"
fails_with 'cannot download' fetch
say "the fallback is used with a warning, and only while the pinned version is unavailable"

pin amd64 1.2.0
echo altered > "$work/site/maker/kubectl"
fails_with 'maker/kubectl does not have the pinned checksum' fetch
echo 1.3.0 > "$work/site/maker/kubectl"
equals 1.3.0 cat "$(fetch)"
say "upstream's own download comes first"
