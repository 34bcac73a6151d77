#!/usr/bin/env bash
# A step of publish.sh: checks that the published files are unchanged, so that no altered file is signed.
shopt -s nullglob
. "$(dirname "$0")/site.sh"

[ -e "$site/keelson.asc" ] || [ -z "$(ls -A "$site")" ] || fail "$site is neither empty nor a download site"
for directory in "$site"/releases/*/*/; do
    gpgv --keyring "$work/key.gpg" "$directory"/SHA256SUMS{.asc,} 2> /dev/null || fail "${directory}SHA256SUMS is not signed with $key"
    IFS=/ read -r version arch _ <<< "${directory#"$site"/releases/}"
    grep -qF " keelson_${version}_$arch.deb" "${directory}SHA256SUMS" || fail "$directory holds another release"
    (cd "$directory" && sha256sum --quiet --strict --check SHA256SUMS) || fail "$directory was altered: restore it from a copy"
done
if [ -e "$site/INDEX" ]; then
    previous=$(awk '$1 == "signed" { print $2 }' "$site/INDEX")
    # Clients refuse an index that is older than one that they have seen.
    [ "$previous" -le "$signed_at" ] || fail "$site/INDEX was signed in the future: check the clock"
fi
