#!/usr/bin/env bash
# Downloads the kubectl that comes with Keelson, verifies its checksum and prints its path. Later runs use that copy.
# It takes the first of the pins that is available, and warns if that is too old. A wrong checksum is always an error.
#   fetch.sh amd64|arm64
# Needs curl. Debian's build also needs dpkg-deb, and conda-forge's needs unzip and zstd.
# KEELSON_DOWNLOADS, KEELSON_DEBIAN_MIRROR and KEELSON_CONDA_CHANNEL may give the URLs of mirrors.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../lib/download.sh"
fail() { echo "error: $*" >&2; exit 1; }

arch=${1:?usage: fetch.sh amd64|arm64}
cache=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/kubectl")
pins=$(grep -E "^$arch(-fallback)? " "$here/pins") || fail "no kubectl is pinned for $arch"
while read -r name _ sum _; do
    [[ $name = *-fallback || ! -x $cache/$sum/kubectl ]] || { echo "$cache/$sum/kubectl"; exit; }
done <<< "$pins"

mkdir -p "$cache"
work=$(mktemp -d "$cache/download.XXXXXX")
trap 'rm -rf "$work"' EXIT
while read -r -u 3 name version sum source; do
    if [ ! -x "$cache/$sum/kubectl" ]; then
        [[ $source != debian:* ]] || command -v dpkg-deb > /dev/null || continue
        download_pinned "$sum" "$source" "$work/archive" || continue
        case $source in
            debian:*) dpkg-deb --fsys-tarfile "$work/archive" | tar -xO ./usr/bin/kubectl ;;
            conda:*) unpack_conda "$work/archive" -O bin/kubectl ;;
            *) cat "$work/archive" ;;
        esac > "$work/kubectl"
        chmod 755 "$work/kubectl"
        sync "$work/kubectl"
        mkdir -p "$cache/$sum"
        mv "$work/kubectl" "$cache/$sum/kubectl"
    fi
    [[ $name != *-fallback ]] || echo "warning: using kubectl $version, which is too old for the supported version skew" >&2
    echo "$cache/$sum/kubectl"
    exit
done 3<<< "$pins"
fail "no kubectl could be downloaded"
