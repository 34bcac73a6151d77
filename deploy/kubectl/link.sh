#!/bin/sh
# Puts the kubectl that comes with Keelson on the PATH, as a link in /usr/local/bin, unless the host has one as new.
#   link.sh wanted VERSION     succeeds if the host has no kubectl of that version or a later one
#   link.sh add PROGRAM        creates the link, or removes it if the host's kubectl has caught up
#   link.sh remove PROGRAM     removes the link if it points to PROGRAM
set -eu
link=${KEELSON_LINK_DIR:-/usr/local/bin}/kubectl

version_of() { "$1" version --client -o json 2> /dev/null | sed -n 's/.*"gitVersion": *"v\([0-9.]*\).*/\1/p'; }
points_to() { [ "$(readlink "$link")" = "$1" ]; }

# The first kubectl on the PATH other than a link to $1.
host_kubectl() (
    IFS=:
    for dir in ${link%/*}:$PATH; do
        [ -x "$dir/kubectl" ] || continue
        [ "$(readlink "$dir/kubectl")" != "$1" ] || continue
        echo "$dir/kubectl"
        break
    done
)

# is_older PROGRAM VERSION; a missing program is.
is_older() {
    found=$(version_of "$1")
    [ "$(printf '%s\n' "${found:-0}" "$2" | sort -V | head -n 1)" != "$2" ]
}

case ${1:?usage: link.sh wanted VERSION | add PROGRAM | remove PROGRAM} in
    wanted) is_older "$(command -v kubectl || true)" "$2" ;;
    add)
        if ! is_older "$(host_kubectl "$2")" "$(version_of "$2")"; then
            ! points_to "$2" || rm "$link"
        elif [ -e "$link" ] && ! points_to "$2"; then
            echo "warning: $link is older than $2 and may lack commands that the manual uses" >&2
        else
            { mkdir -p "${link%/*}" && ln -sfn "$2" "$link"; } || echo "warning: kubectl is not on the PATH; it is $2" >&2
        fi
        ;;
    remove) ! points_to "$2" || rm "$link" ;;
    *) echo "unknown command $1" >&2; exit 2 ;;
esac
