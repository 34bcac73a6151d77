#!/usr/bin/env bash
# A step of publish.sh: copies packages to releases/VERSION/ARCH, with the SBOM, the licence texts and signed checksums,
# and with the envtest archive and the node image if they were built.
#   add.sh PACKAGE_DIR
shopt -s nullglob
. "$(dirname "$0")/site.sh"
from=$1

# Signing changes an RPM, but not its header, which has the digest of the contents.
rpm_digest() { rpm --dbpath "$work/rpmdb" --query --package --nosignature --queryformat '%{SHA256HEADER}' "$1"; }

add() {
    local version arch cpu name deb=${1##*/} rpm tarball directory stage=$work/release archives file is_same=yes
    version=$(dpkg-deb --field "$1" Version) arch=$(dpkg-deb --field "$1" Architecture)
    [[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "$deb: only versions of the form 1.2.3 are published"
    case $arch in amd64) cpu=x86_64 ;; arm64) cpu=aarch64 ;; *) fail "$deb: unknown architecture $arch" ;; esac
    rpm=keelson-$version-1.$cpu.rpm name=keelson-$version-linux-$arch directory=$site/releases/$version/$arch
    tarball=$name.tar.gz
    [ -e "$from/$tarball" ] || [ ! -e "$from/$name.tar" ] || tarball=$name.tar
    [[ -e $from/$rpm && -e $from/$tarball ]] || fail "$from lacks $rpm or $tarball"
    archives=("$from"/keelson-{envtest,node}-"$version-linux-$arch".tar*)

    if [ -e "$directory" ]; then
        for file in "$deb" "$tarball" "${archives[@]##*/}"; do cmp -s "$from/$file" "$directory/$file" || is_same=no; done
        [[ $is_same = yes && $(rpm_digest "$from/$rpm") = "$(rpm_digest "$directory/$rpm")" ]] && return 0
        fail "$version for $arch is already published with other contents: raise the version"
    fi

    mkdir "$stage"
    install -m 644 "$from"/{"$deb","$rpm","$tarball"} "${archives[@]}" "$stage/"
    tar -xf "$stage/$tarball" -C "$stage" --strip-components 5 --no-same-owner \
        "$name"/usr/share/doc/keelson/{copyright,sbom.cdx.json,third-party-licenses.txt,dashboard-licenses.txt} ||
        fail "$tarball lacks the SBOM or the licence texts: build it where cargo and jq are installed"
    rpmsign --addsign --define "_gpg_name $key" --define "__gpg $(command -v gpg)" --define '_gpg_digest_algo sha512' \
        "$stage/$rpm" > "$work/rpmsign.log" 2>&1 || fail "cannot sign $rpm: $(cat "$work/rpmsign.log")"
    (cd "$stage" && sha256sum -- *) > "$work/SHA256SUMS"
    mv "$work/SHA256SUMS" "$stage/"
    sign --detach-sign "$stage/SHA256SUMS" > "$stage/SHA256SUMS.asc"
    sync "$stage"/*
    place "$stage" "releases/$version/$arch"
}

compgen -G "$from/keelson_*.deb" > /dev/null || fail "$from has no Keelson package"
[ ! -e "$from/SHA256SUMS" ] || (cd "$from" && sha256sum --quiet --check SHA256SUMS) || fail "$from has changed since it was tested"
for package in "$from"/keelson_*.deb; do add "$package"; done
