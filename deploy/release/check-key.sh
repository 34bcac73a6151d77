#!/usr/bin/env bash
# A step of publish.sh: checks that the key can sign for as long as the indexes last. Writes key.gpg and prints its fingerprint.
. "$(dirname "$0")/site.sh"

fingerprints() { awk -F: '$1 == "sec" || $1 == "pub" { getline; print $10 }'; }

listing=$(gpg --batch --with-colons --list-secret-keys -- "$key" 2> /dev/null) || fail "GnuPG has no secret key $key"
[ "$(grep -c ^sec: <<< "$listing")" = 1 ] || fail "several keys match $key: give the fingerprint"
key=$(fingerprints <<< "$listing")
case $(awk -F: '$1 == "sec" { print $2 }' <<< "$listing") in
    e) fail "the key $key has expired: extend it with 'gpg --quick-set-expire'" ;;
    r) fail "the key $key is revoked" ;;
esac
if [ -e "$site/keelson.asc" ]; then
    trusted=$(gpg --batch --with-colons --show-keys "$site/keelson.asc" | fingerprints)
    [ "$trusted" = "$key" ] || fail "$site is signed with the key $trusted, and its users would refuse $key"
fi

gpg --batch --export-options export-minimal --export "$key" > "$work/key.gpg"
signer=$(sign --clearsign <<< test | gpgv --status-fd 1 --keyring "$work/key.gpg" 2> /dev/null | awk '$2 == "GOODSIG" { print $3 }') ||
    fail "the key $key cannot sign"
awk -F: -v signer="$signer" -v end="$expires_at" '($1 == "sec" || $5 == signer) && $7 != "" && $7 < end { exit 1 }' <<< "$listing" ||
    fail "the key $key expires before the indexes would: extend it with 'gpg --quick-set-expire', or lower --valid-days"
echo "$key"
