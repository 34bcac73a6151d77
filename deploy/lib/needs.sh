# shellcheck shell=bash
# Checks for the programs that packaging and publishing need; sourced, not run.

fail() { echo "error: $*" >&2; exit 1; }

# need PROGRAM PACKAGE
need() { command -v "$1" > /dev/null || fail "$1 is missing: install $2"; }

need_publishing_tools() {
    need gpg gnupg
    need gpgv gpgv
    need apt-ftparchive apt-utils
    need rpmsign rpm
    need createrepo_c createrepo-c
}
