#!/usr/bin/env bash
# A step of publish.sh: writes install.sh with the address and the key, and the signed INDEX of tarballs that it reads.
here=$(dirname "$0")
. "$here/site.sh"

{
    printf 'keelson-index 1\nsigned %s\nexpires %s\n' "$signed_at" "$expires_at"
    published 'keelson-[0-9]*.tar*' | while read -r path; do
        IFS=/ read -r _ version arch _ <<< "$path"
        echo "release $version $arch $(sha256 "$site/$path") $(stat -c %s "$site/$path") $path"
    done
} > "$work/index"
sign --clearsign "$work/index" > "$work/INDEX"

sed -e "s|@URL@|$url|; s|@FINGERPRINT@|$key|" -e "/^@KEY@$/{r $site/keelson.asc" -e 'd}' "$here/install.sh" > "$work/install.sh"
sign --detach-sign "$work/install.sh" > "$work/install.sh.asc"
for file in install.sh.asc install.sh INDEX; do place "$work/$file" $file; done
