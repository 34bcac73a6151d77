#!/usr/bin/env bash
# Downloads the kubectl that comes with Keelson, verifies its checksum and prints its path. Later runs use that copy.
# If that version is unavailable, it warns and takes the older fallback. A wrong checksum is always an error.
#   fetch.sh amd64|arm64
# Needs curl and dpkg-deb; the fallback for amd64 needs unzip and zstd instead of dpkg-deb.
# KEELSON_CONDA_CHANNEL and KEELSON_DEBIAN_MIRROR may give the URLs of mirrors.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
fail() { echo "error: $*" >&2; exit 1; }

arch=${1:?usage: fetch.sh amd64|arm64}
cache=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}/kubectl")
work=''
trap 'rm -rf "$work"' EXIT

# fetch PIN: sets `version` and `program`. If the pin is unavailable, it sets `problem` instead of `program`.
fetch() {
    local sum path url
    program=''
    read -r _ version sum path <<< "$(grep "^$1 " "$here/pins")"
    [ -n "$path" ] || fail "no kubectl is pinned for $1"
    if [ ! -x "$cache/$sum/kubectl" ]; then
        case $path in
            *.conda) url=${KEELSON_CONDA_CHANNEL:-https://conda.anaconda.org/conda-forge} ;;
            *)
                url=${KEELSON_DEBIAN_MIRROR:-http://deb.debian.org/debian}
                command -v dpkg-deb > /dev/null || { problem="dpkg-deb is missing"; return 0; }
                ;;
        esac
        url=${url%/}/$path
        mkdir -p "$cache/$sum"
        [ -n "$work" ] || work=$(mktemp -d "$cache/download.XXXXXX")
        curl -fsSL --retry 3 --connect-timeout 20 --max-filesize 200M -o "$work/archive" "$url" ||
            { problem="cannot download $url"; return 0; }
        sha256sum --check --status <<< "$sum  $work/archive" || fail "$url does not have the pinned checksum"
        case $path in
            *.conda) unzip -p "$work/archive" 'pkg-*.tar.zst' | tar --zstd -xO bin/kubectl ;;
            *) dpkg-deb --fsys-tarfile "$work/archive" | tar -xO ./usr/bin/kubectl ;;
        esac > "$work/kubectl"
        chmod 755 "$work/kubectl"
        sync "$work/kubectl"
        mv "$work/kubectl" "$cache/$sum/kubectl"
    fi
    program=$cache/$sum/kubectl
}

fetch "$arch"
if [ -z "$program" ]; then
    reason=$problem
    fetch "$arch-fallback"
    [ -n "$program" ] || fail "$reason; $problem"
    echo "warning: $reason; using kubectl $version, which is too old for the supported version skew" >&2
fi
printf '%s\n' "$program"
