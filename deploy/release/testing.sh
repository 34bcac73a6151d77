# shellcheck shell=bash disable=SC2154
# What the tests of the download site share; sourced, not run. Expects: work, and GNUPGHOME in it.

# in_days DAYS COMMAND...: runs a command with the clock moved by +DAYS or -DAYS.
in_days() {
    LD_PRELOAD=$(compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1') FAKETIME=${1}d NO_FAKE_STAT=1 DONT_FAKE_MONOTONIC=1 "${@:2}"
}

# new_key NAME: a signing key that was made 100 days ago and expires in 100 days.
new_key() {
    install -d -m 700 "$GNUPGHOME"
    gpg --batch --quiet --passphrase '' --faked-system-time $((EPOCHSECONDS - 100 * 86400)) \
        --quick-generate-key "$1" rsa2048 sign 200d 2> /dev/null
}

# with_byte_changed FILE OFFSET COMMAND...: runs a command while one bit of the file is flipped.
with_byte_changed() {
    local status=0
    flip_bit "$1" "$2"
    "${@:3}" || status=$?
    flip_bit "$1" "$2"
    return $status
}

flip_bit() {
    printf '%b' "\\x$(printf %x $(($(od -An -tu1 -j"$2" -N1 "$1") ^ 1)))" | dd of="$1" bs=1 seek="$2" conv=notrunc status=none
}

# with_text_changed FILE TEXT COMMAND...: the same for the first byte of a text in the file.
with_text_changed() { with_byte_changed "$1" "$(grep -abo -m 1 -F "$2" "$1" | cut -d: -f1 | sed -n 1p)" "${@:3}"; }

# with_file_replaced FILE OTHER COMMAND...
with_file_replaced() {
    local status=0
    mv "$1" "$1.kept"
    cp "$2" "$1"
    "${@:3}" || status=$?
    mv "$1.kept" "$1"
    return $status
}

# empty_rpm DIR NAME VERSION CPU [SPEC_LINE]: writes a package without files.
empty_rpm() {
    printf '%s\n' "Name: $2" "Version: $3" 'Release: 1' 'Summary: test' 'License: Apache-2.0' "${5:-}" %description %files > "$work/empty.spec"
    rpmbuild --quiet -bb --target "$4-linux" --dbpath "$work/rpmbuild/db" -D "_topdir $work/rpmbuild" "$work/empty.spec" > /dev/null
    mv "$work/rpmbuild/RPMS/$4"/*.rpm "$1/"
}

# packages VERSION ARCH [KUBERNETES]: writes them to $work/VERSION-ARCH. The tarball's installer prints its version.
packages() {
    local out=$work/$1-$2 name=keelson-$1-linux-$2 file
    local -A cpus=([amd64]=x86_64 [arm64]=aarch64)
    for file in copyright sbom.cdx.json {third-party,dashboard}-licenses.txt; do
        install -D /dev/null "$out/$name/usr/share/doc/keelson/$file"
    done
    install /dev/stdin "$out/$name/install.sh" <<< "echo installed $1 $2"
    tar -C "$out" -czf "$out/$name.tar.gz" "$name"
    printf 'Package: keelson\nVersion: %s\nArchitecture: %s\n' "$1" "$2" | install -D /dev/stdin "$out/deb/DEBIAN/control"
    dpkg-deb --build "$out/deb" "$out/keelson_$1_$2.deb" > /dev/null 2>&1
    empty_rpm "$out" keelson "$1" "${cpus[$2]}"
    printf 'keelson %s\nkubernetes %s\n' "$1" "${3:-v1.37.0}" | install -D /dev/stdin "$out/envtest/VERSION"
    tar -C "$out" -czf "$out/keelson-envtest-$1-linux-$2.tar.gz" envtest
    echo "image $1 $2" > "$out/keelson-node-$1-linux-$2.tar.gz"
}
