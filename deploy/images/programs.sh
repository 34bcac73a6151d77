# shellcheck shell=bash
# Checks this host's programs for use in images, and copies the libraries that they need; sourced, not run.

# add_libraries ROOT PROGRAM...: copies the programs' shared libraries and loader into ROOT, unless it has them.
add_libraries() {
    local library
    # ldd fails for a static program, which needs no library.
    for library in $(ldd "${@:2}" 2> /dev/null | grep -o '\s/[^ ]*' || true); do
        [ -e "$1$library" ] || install -D "$library" "$1$library" || return
    done
}

# install_program NAME ROOT DIRECTORY: copies a program from the PATH into that directory of ROOT, with its libraries.
install_program() {
    local program
    program=$(command -v "$1") && install -D "$program" "$2$3/$1" && add_libraries "$2" "$program"
}

# Some distributions build busybox without the web server that the sample runs.
busybox_has_httpd() { busybox --list 2> /dev/null | grep -x httpd > /dev/null; }

# gcc can be installed without the C library's headers and static archive, which the sandbox image needs.
gcc_links_statically() { gcc -static -x c -o /dev/null - <<< 'int main(void) { return 0; }' 2> /dev/null; }
