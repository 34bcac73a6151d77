#!/usr/bin/env bash
# Unpacks the conda-forge packages pinned in conda.sha256 into DIR and prints DIR/bin. Needs no conda installation.
#   conda.sh DIR [PINS]      PINS replaces conda.sha256
# KEELSON_CONDA_CHANNEL may give the URL of a mirror of the channel.
set -euo pipefail
out=${1:?usage: conda.sh DIR}
pins=$(realpath "${2:-$(dirname "$(realpath "$0")")/conda.sha256}")
mkdir -p "$out"
exec 9> "$out/lock"
flock 9

if ! cmp -s "$pins" "$out/installed"; then
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    python3 -m venv "$work/venv"
    python=$work/venv/bin/python
    "$python" -m pip install --quiet --disable-pip-version-check py-rattler==0.30.0 >&2
    channel=$("$python" -c 'import rattler, sys; print(rattler.Channel(sys.argv[1]).base_url)' "${KEELSON_CONDA_CHANNEL:-conda-forge}")
    while read -r sum package; do
        curl -fsSL --retry 3 -o "$work/$package" "${channel%/}/linux-64/$package"
        sha256sum --check --quiet <<< "$sum  $work/$package" >&2
        case $package in
            *.tar.bz2) "$python" -m tarfile --extract "$work/$package" "$work/$sum" ;;
            *) "$python" -c 'import rattler.package_streaming as p, sys; p.extract(*sys.argv[1:])' "$work/$package" "$work/$sum" ;;
        esac
        cp -a "$work/$sum/bin" "$out/"
        [ ! -d "$work/$sum/lib" ] || cp -a "$work/$sum/lib" "$out/"
    done < "$pins"
    cp "$pins" "$out/installed"
fi
printf '%s\n' "$out/bin"
