#!/usr/bin/env bash
# Builds the local images (there is no registry to pull them from) as archives that `ctr images import` takes:
#   build.sh OUT_DIR   writes OUT_DIR/pause.tar and OUT_DIR/web.tar; what is newer than its sources is kept.
#   build.sh OUT_DIR pause   writes only the pause image; CC and ARCH select another architecture.
# keelson.local/pause:1  the sandbox
# keelson.local/web:1    busybox with its httpd on port 80: the sample application and the tests' tool box
set -euo pipefail
out=${1:?usage: build.sh OUT_DIR}
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$out"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

. "$here/archive.sh"
. "$here/programs.sh"

if [ ! "$out/pause.tar" -nt "$here/pause.c" ] || [ ! "$out/pause.tar" -nt "$here/build.sh" ]; then
    mkdir -p "$work/pause"
    "${CC:-gcc}" -Os -static -s -o "$work/pause/pause" "$here/pause.c"
    archive pause:1 "$work/pause" '["/pause"]'
fi
[ "${2:-}" != pause ] || exit 0
if [ ! "$out/web.tar" -nt "$here/web-init" ] || [ ! "$out/web.tar" -nt "$here/fetch" ] || [ ! "$out/web.tar" -nt "$here/build.sh" ]; then
    busybox_has_httpd || { echo "error: the image needs a busybox with httpd: install busybox-static" >&2; exit 1; }
    root=$work/web
    mkdir -p "$root"/{bin,sbin,etc,tmp,www,root,var}
    chmod 1777 "$root/tmp"
    install_program busybox "$root" /bin
    for applet in $("$root/bin/busybox" --list); do
        [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"
    done
    printf 'root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n' > "$root/etc/passwd"
    printf 'root:x:0:\nnogroup:x:65534:\n' > "$root/etc/group"
    install -m 755 "$here/web-init" "$root/web-init"
    install -m 755 "$here/fetch" "$root/bin/fetch"
    # A resolver that follows resolv.conf's search list as programs do: glibc's, by getent.
    install_program getent "$root" /bin
    printf 'hosts: files dns\n' > "$root/etc/nsswitch.conf"
    archive web:1 "$root" '["/web-init"]'
fi
