#!/usr/bin/env bash
# Unpacks the conda-forge packages pinned in conda.sha256 into DIR and prints DIR/bin. Needs no conda installation.
#   conda.sh DIR [PINS]      PINS replaces conda.sha256
# KEELSON_CONDA_CHANNEL may give the URL of a mirror of the channel.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
. "$here/../../../deploy/lib/download.sh"
out=${1:?usage: conda.sh DIR}
pins=$(realpath "${2:-$here/conda.sha256}")
mkdir -p "$out"
exec 9> "$out/lock"
flock 9

if ! cmp -s "$pins" "$out/installed"; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    KEELSON_CONDA_CHANNEL=$(conda_channel)
    # Files of another version would break npm, for example.
    rm -rf "${out:?}"/{installed,bin,lib}
    while read -r sum package; do
        download_pinned "$sum" "conda:linux-64/$package" "$work/$package"
        mkdir "$work/$sum"
        case $package in
            *.tar.bz2) python3 -m tarfile --extract "$work/$package" "$work/$sum" ;;
            *) unpack_conda "$work/$package" --no-same-owner -C "$work/$sum" ;;
        esac
        for dir in bin lib; do [ ! -d "$work/$sum/$dir" ] || cp -a "$work/$sum/$dir" "$out/"; done
    done < "$pins"
    cp "$pins" "$out/installed"
fi
printf '%s\n' "$out/bin"
