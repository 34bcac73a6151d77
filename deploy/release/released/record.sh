#!/usr/bin/env bash
# Records a download site with empty packages, as this tree's publish.sh writes it, and its throwaway key. Run it on a
# release's tree; test.sh continues the recorded site.
#   deploy/release/released/record.sh VERSION
set -euo pipefail
version=${1:?usage: record.sh VERSION} here=$(dirname "$(realpath "$0")") work=$(mktemp -d)
export GNUPGHOME=$work/gnupg
trap 'gpgconf --kill all; rm -r "$work"' EXIT
. "$here/../testing.sh"

install -d -m 700 "$GNUPGHOME"
gpg --batch --quiet --passphrase '' --quick-generate-key "throwaway-$version" rsa2048 sign never
gpg --armor --export-secret-keys > "$work/throwaway-key.asc"
for architecture in amd64 arm64; do packages "$version" $architecture; done
"$here/../publish.sh" --site "$work/site" --url http://127.0.0.1:8080 --key "throwaway-$version" "$work/$version"-*
tar -C "$work" --numeric-owner -czf "$here/$version.tar.gz" site throwaway-key.asc
