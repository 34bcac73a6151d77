#!/usr/bin/env bash
# Adds packages to a download site, a static directory for any web server, and signs its indexes.
#   deploy/release/publish.sh --site DIR --url URL --key KEY [OPTION...] [PACKAGE_DIR...]
#     --site DIR        the site, new or from an earlier run
#     --url URL         the address under which users will reach it
#     --key KEY         the signing key in GnuPG's keyring (see GNUPGHOME), by fingerprint or user ID
#     --valid-days N    how long clients accept the indexes (default: 30)
#     --check           only check the options, the key and the site
# A PACKAGE_DIR holds the output of deploy/release.sh or deploy/package/build.sh. Without one, the indexes are signed
# again, which must happen before they expire. Published packages never change. After an interruption, run it again.
# Needs gnupg, gpgv, apt-utils, rpm and createrepo-c.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/site.sh"
. "$here/../lib/needs.sh"

site='' url='' key='' valid_days=30 check=no packages=()
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --site) site=$(realpath -m "${2:?--site needs a directory}"); shift ;;
        --url) url=${2:?--url needs an address}; shift ;;
        --key) key=${2:?--key needs a fingerprint}; shift ;;
        --valid-days) valid_days=${2:?--valid-days needs a number}; shift ;;
        --check) check=yes ;;
        -h | --help) sed -n '2,11s/^# //p' "$0"; exit 0 ;;
        -*) fail "unknown option $1 (see --help)" ;;
        *) packages+=("$(realpath -e "$1")") ;;
    esac
    shift
done
[[ -n $site && -n $url && -n $key ]] || fail "--site, --url and --key are required (see --help)"
url=${url%/}
# The address is written into a shell script and into the package managers' files.
[[ $url =~ ^https?://[][A-Za-z0-9._~:/%+-]+$ ]] || fail "--url must be an http or https address without a login or a query"
[[ $url = https:* ]] || echo "warning: over http, users must check the install script's signature themselves" >&2
[[ $valid_days =~ ^[1-9][0-9]{0,3}$ ]] || fail "--valid-days must be between 1 and 9999"
need_publishing_tools

# One run at a time. The lock and the unfinished files lie beside the site, where no web server shows them.
mkdir -p "$site"
exec 9> "$site.lock"
flock --nonblock 9 || fail "another run is writing $site"
work=$site.work
rm -rf "$work"
mkdir "$work"
trap 'rm -rf "$work"' EXIT
[ "$(stat -c %d "$work")" = "$(stat -c %d "$site")" ] || fail "$site is a mount point: use a directory below it"

signed_at=$(date +%s)
expires_at=$((signed_at + valid_days * 86400))
# The steps do not inherit the lock, which a GnuPG agent that they start would keep.
step() { "$here/$1.sh" "${@:2}" 9>&-; }
key=$(step check-key)
step check-site
[ $check = no ] || exit 0

gpg --batch --armor --export-options export-minimal --export "$key" > "$work/keelson.asc" 9>&-
place "$work/keelson.asc" keelson.asc
for directory in "${packages[@]}"; do step add "$directory"; done
compgen -G "$site/releases/*/*/SHA256SUMS" > /dev/null || fail "$site has no release yet: name a directory of packages"
# The installer's index comes last, so that it never names a version that the repositories lack.
step index-envtest
step index-apt
step index-rpm
step index-installer
echo "$site is ready for $url; sign it again before $(date -d "@$expires_at" '+%F %R UTC')"
