#!/usr/bin/env bash
# Downloads the kubectl that comes with Keelson, verifies its checksum and prints its path. Later runs use that copy.
#   fetch.sh amd64|arm64
# Needs curl, and unzip and zstd (amd64) or dpkg-deb (arm64).
# KEELSON_CONDA_CHANNEL and KEELSON_DEBIAN_MIRROR may give the URLs of mirrors.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
fail() { echo "error: $*" >&2; exit 1; }

read -r _ _ sum path <<< "$(grep "^${1:?usage: fetch.sh amd64|arm64} " "$here/pins")"
[ -n "$path" ] || fail "no kubectl is pinned for $1"
cache=${CARGO_TARGET_DIR:-$here/../../target}/kubectl
program=$(realpath -m "$cache/$sum/kubectl")

if [ ! -x "$program" ]; then
    case $path in
        *.conda) url=${KEELSON_CONDA_CHANNEL:-https://conda.anaconda.org/conda-forge} ;;
        *) url=${KEELSON_DEBIAN_MIRROR:-http://deb.debian.org/debian} ;;
    esac
    url=${url%/}/$path
    mkdir -p "$cache/$sum"
    work=$(mktemp -d "$cache/download.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    curl -fsSL --retry 3 --connect-timeout 20 --max-filesize 200M -o "$work/archive" "$url" || fail "cannot download $url"
    sha256sum --check --status <<< "$sum  $work/archive" || fail "$url does not have the pinned checksum"
    case $path in
        *.conda) unzip -p "$work/archive" 'pkg-*.tar.zst' | tar --zstd -xO bin/kubectl ;;
        *) dpkg-deb --fsys-tarfile "$work/archive" | tar -xO ./usr/bin/kubectl ;;
    esac > "$work/kubectl"
    chmod 755 "$work/kubectl"
    sync "$work/kubectl"
    mv "$work/kubectl" "$program"
fi
printf '%s\n' "$program"
