#!/usr/bin/env bash
# Unpacks an envtest archive as an unprivileged user, starts its programs as envtest does, and installs a CRD.
#   test.sh ARCHIVE | BIN_DIR      from a directory it builds the archive, with the kubectl in PATH, and tests build.sh too
# Needs root, for the isolated test host.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
[ "${2:-}" = --inside ] || exec "$here/../../tests/harness/isolated.sh" "$here/test.sh" "${1:?usage: test.sh ARCHIVE | BIN_DIR}" --inside
. "$here/../../tests/system/machines/assert.sh"
work=$(mktemp -d -p /tmp)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
home=$work/home

as_nobody() { setpriv --reuid nobody --regid nogroup --clear-groups env -i -C "$home" HOME="$home" PATH=/usr/bin:/bin "$@"; }

serves_custom_resources_without_root() {
    install -d -o nobody "$home"
    install -m 644 -t "$home" "$here"/{start.py,testdata/{crd,widget}.yaml}
    # As in setup-envtest, only regular files count, and their directory is read-only.
    as_nobody tar -xz < "$1"
    equals 'etcd kube-apiserver kubectl' xargs < <(find "$home/envtest" -type f -executable -printf '%f\n' | sort)
    chmod -R a-w "$home/envtest"
    as_nobody python3 start.py envtest bash -e > "$work/output" << 'END'
PATH=$PWD/envtest:$PATH
kubectl create -f crd.yaml
kubectl wait --for condition=Established crd/widgets.example.com
kubectl create -f widget.yaml
kubectl get widget small -o 'jsonpath=size {.spec.size}{"\n"}'
kubectl get --raw /version
END
    shows 'size 3' cat "$work/output"
    shows "$(awk '$1 == "kubernetes" { print $2 }' "$home/envtest/VERSION")+keelson" cat "$work/output"
}

builds_from_a_package() {
    local root=$work/deb name archive
    for name in kube-store kube-apiserver kubectl; do install -D /bin/true "$root/usr/lib/keelson/bin/$name"; done
    fails_with "is not Keelson's" "$here/build.sh" --bin-dir "$root/usr/lib/keelson/bin" --out "$work/out"
    echo v1.99.0+keelson.9.8.7 >> "$root/usr/lib/keelson/bin/kube-apiserver"
    for name in copyright third-party-licenses.txt; do install -D -m 644 /dev/null "$root/usr/share/doc/keelson/$name"; done
    printf 'Package: keelson\nVersion: 9.8.7\nArchitecture: all\nMaintainer: test\nDescription: test\n' |
        install -D -m 644 /dev/stdin "$root/DEBIAN/control"
    dpkg-deb --build "$root" "$work/keelson.deb" > /dev/null
    fails_with 'is not a program for' "$here/build.sh" --package "$work/keelson.deb" --kubectl "$here/test.sh" --out "$work/out"
    equals '' ls -A "$work/out"

    archive=$("$here/build.sh" --package "$work/keelson.deb" --out "$work/out")
    equals "keelson-envtest-9.8.7-linux-$(dpkg --print-architecture).tar.gz" ls -A "$work/out"
    equals $'keelson 9.8.7\nkubernetes v1.99.0' tar -xOf "$archive" envtest/VERSION
    shows envtest/third-party-licenses.txt tar -tf "$archive"
    cmp "$archive" "$("$here/build.sh" --package "$work/keelson.deb" --out "$work/again")"
}

if [ -d "$1" ]; then
    builds_from_a_package
    archive=$("$here/build.sh" --bin-dir "$1" --kubectl "$(command -v kubectl)" --out "$work")
    serves_custom_resources_without_root "$archive"
    say "the archive works; checking that .cargo/config.toml took effect"
    absent grep -l jent_measure_jitter "$1/kube-apiserver"
else
    serves_custom_resources_without_root "$1"
fi
say "envtest: passed"
