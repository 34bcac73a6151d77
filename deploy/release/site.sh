# shellcheck shell=bash
# What the steps that write the download site share; sourced, not run. They are started by publish.sh, which sets:
# site (the directory), url, key (a fingerprint), signed_at and expires_at (Unix times), and work (an empty directory
# on the site's file system that holds key.gpg).
set -euo pipefail
umask 022
export site url key work signed_at expires_at
export LC_ALL=C TZ=UTC

fail() { echo "error: $*" >&2; exit 1; }

# sign OPTION... FILE: prints a signature.
sign() { gpg --batch --quiet --local-user "$key" --digest-algo SHA512 --armor --output - "$@"; }

# place FILE PATH: moves a file into the site, so that neither a reader nor a power cut sees a part of it.
place() {
    mkdir -p "$(dirname "$site/$2")"
    sync "$1"
    mv -f "$1" "$site/$2"
    sync "$(dirname "$site/$2")"
}

# published PATTERN: the matching files of all releases, relative to the site and oldest version first. Only files
# with a signed checksum count.
published() {
    local sums name
    for sums in "$site"/releases/*/*/SHA256SUMS; do
        sums=${sums#"$site"/}
        while read -r _ name; do
            # shellcheck disable=SC2053
            [[ $name != $1 ]] || echo "${sums%/*}/$name"
        done < "$site/$sums"
    done | sort -t/ -k2,2V -k3
}

sha256() { sha256sum < "$1" | cut -d' ' -f1; }
