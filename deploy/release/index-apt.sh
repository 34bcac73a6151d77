#!/usr/bin/env bash
# A step of publish.sh: writes the apt repository's indexes to dists/stable.
# apt fetches the lists by their hashes, so replacing InRelease alone switches it to the new ones.
. "$(dirname "$0")/site.sh"
cd "$site"

cat > "$work/Release" << END
Origin: Keelson
Label: Keelson
Suite: stable
Codename: stable
Date: $(date -R -d "@$signed_at")
Valid-Until: $(date -R -d "@$expires_at")
Architectures: amd64 arm64
Components: main
Acquire-By-Hash: yes
SHA256:
END
for arch in amd64 arm64; do
    list=main/binary-$arch
    published "*_$arch.deb" | while read -r deb; do apt-ftparchive --no-md5 --no-sha1 --no-sha512 packages "$deb"; done > "$work/Packages"
    sum=$(sha256 "$work/Packages")
    echo " $sum $(stat -c %s "$work/Packages") $list/Packages" >> "$work/Release"
    cp "$work/Packages" "$work/$sum"
    place "$work/$sum" "dists/stable/$list/by-hash/SHA256/$sum"
    place "$work/Packages" "dists/stable/$list/Packages"
done
sign --clearsign "$work/Release" > "$work/InRelease"
place "$work/InRelease" dists/stable/InRelease
