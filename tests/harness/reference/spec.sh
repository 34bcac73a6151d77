#!/usr/bin/env bash
# Puts upstream's files that spec.pins lists under NAME into DIR, and prints DIR.
#   spec.sh NAME DIR
# They come from a local copy in KEELSON_SPEC or ../shared/spec, or else from their makers. The status is 3 if neither has them.
# The digest covers the files' names and content, because a generated archive can change while its files do not.
set -euo pipefail
export LC_ALL=C
here=$(dirname "$(realpath "$0")")
. "$here/../../../deploy/lib/download.sh"
fail() { echo "error: $*" >&2; exit 1; }
name=${1:?usage: spec.sh NAME DIR} out=${2:?usage: spec.sh NAME DIR}
read -r _ sum source directory pattern < <(grep "^$name " "$here/spec.pins")
copy=${KEELSON_SPEC:-$here/../../../../shared/spec}
advice="Put the files of $directory in https://$source into DIR/$name, and set KEELSON_SPEC=DIR, or set KEELSON_DOWNLOADS to a mirror."

digest() { (cd "$1" && sha256sum -- * | sha256sum | cut -d' ' -f1) 2> /dev/null; }

# take DIR: copies the wanted files. Kubernetes 1.37 removed PodStatusResult, which a copy that began with 1.36 still has.
take() {
    [ ! -d "$1" ] || find -L "$1" -maxdepth 1 -type f -regextype egrep -regex ".*/$pattern" ! -name core.v1.PodStatusResult.'*' \
        -exec cp --no-preserve=mode -t "$work/files" {} +
}

mkdir -p "$(dirname "$out")"
exec 9> "$out.lock"
flock 9
if [ "$(digest "$out")" != "$sum" ]; then
    work=$(mktemp -d "$out.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    mkdir "$work/files"
    if [ -d "$copy/$name" ]; then
        source=$(realpath "$copy/$name")
        take "$copy/$name"
        take "$copy/1.37/$name"
    else
        [ -z "${KEELSON_SPEC:-}" ] || echo "warning: KEELSON_SPEC has no directory $name, so it is downloaded" >&2
        download "$source" "$work/archive" || { echo "upstream's $name cannot be downloaded. $advice" >&2; exit 3; }
        tar -xzf "$work/archive" -C "$work" --strip-components=1 --wildcards "*/$directory" || fail "$source is damaged. $advice"
        take "$work/$directory"
    fi
    [ "$(digest "$work/files")" = "$sum" ] || fail "the files of $source do not have the pinned checksum. $advice"
    rm -rf "$out"
    mv "$work/files" "$out"
fi
printf '%s\n' "$out"
