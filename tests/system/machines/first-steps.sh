#!/usr/bin/env bash
# The README's installation and the manual's first steps on a blank machine; see tests/system/vm/first-steps.sh.
#   first-steps.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$here/manual.sh"

first_steps() {
    local root=$work/blank
    prepare deb
    machine_create blank 1
    install -D -t "$root/test" "$here"/{assert,manual,steps}.sh "$repo/README.md"
    install "$here/../vm/first-steps.sh" "$root/test/script"
    mv "$programs"/packages/*.deb "$root/test/"
    own_image "$work/images/web.tar" app:1 > "$root/test/app.tar"
    add_curl blank
    machine_boot blank
    machine blank umount /usr/local/bin
    machine blank timeout 900 /test/script || { report_failure "$(head -n 6 "$root/test/report" 2>&1)"; return 1; }
}

run_steps first_steps
