#!/usr/bin/env bash
# Tests that the sample image starts with whichever busybox the host has. Needs root, and no network.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../tests/system/machines/assert.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work"/{bin,root}

# build_with APPLET: builds the images with a stand-in for Debian's busybox, which needs libresolv. It lists one applet.
build_with() {
    gcc -x c -o "$work/bin/busybox" - -Wl,--no-as-needed -lresolv <<< "int puts(const char *); int main(void) { return puts(\"$1\") < 0; }"
    PATH=$work/bin:$PATH "$here/build.sh" "$work/images"
}

fails_with 'install busybox-static' build_with sh
build_with httpd
tar -xOf "$work/images/web.tar" layer.tar | tar -x -C "$work/root"
equals httpd chroot "$work/root" /bin/httpd
echo "the sample image: passed"
