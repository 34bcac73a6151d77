#!/usr/bin/env bash
# Builds the archive for controller-runtime's setup-envtest, with etcd (the store), kube-apiserver and kubectl. Needs no root.
#   deploy/envtest/build.sh --package FILE | --bin-dir DIR [OPTION...]
#     --package FILE   take the programs and their licence texts from this Debian package
#     --bin-dir DIR    take kube-store and kube-apiserver from this directory; the archive then lacks the crates' licence texts
#     --kubectl FILE   use this kubectl (default: the one beside the other programs, or else the pinned download)
#     --out DIR        output directory (default: target/packages)
# It prints the archive's path.
set -euo pipefail
umask 022
repo=$(cd "$(dirname "$0")/../.." && pwd)
. "$repo/deploy/lib/needs.sh"

package='' bin='' kubectl='' out=${CARGO_TARGET_DIR:-$repo/target}/packages
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --package) package=${2:?--package needs a file}; shift ;;
        --bin-dir) bin=${2:?--bin-dir needs a directory}; shift ;;
        --kubectl) kubectl=${2:?--kubectl needs a file}; shift ;;
        --out) out=${2:?--out needs a directory}; shift ;;
        -h | --help) sed -n '2,8s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
[[ -n $package$bin && (-z $package || -z $bin) ]] || fail "give either --package or --bin-dir (see --help)"

arch_of() {
    [ -x "$1" ] || fail "$1 is missing"
    case $(od -An -j18 -N1 -tu1 "$1" | xargs) in
        62) echo amd64 ;;
        183) echo arm64 ;;
        *) fail "$1 is not a program for amd64 or arm64" ;;
    esac
}

# stage_program FILE NAME: setup-envtest skips links, so each program is a copy.
stage_program() {
    local found
    found=$(arch_of "$1")
    [ "$found" = "$arch" ] || fail "$1 is for $found, but the API server is for $arch"
    install -m 755 "$1" "$stage/$2"
}

strip_servers() {
    local -A cpus=([amd64]=x86_64 [arm64]=aarch64)
    local strip=${cpus[$arch]}-linux-gnu-strip
    need "$strip" "binutils-${cpus[$arch]/_/-}-linux-gnu"
    "$strip" "$stage"/{etcd,kube-apiserver}
}

# The index lists the archive under this version. It is read from the program, which may not run on this machine.
write_versions() {
    local kubernetes
    kubernetes=$(LC_ALL=C grep -aoE 'v1\.[0-9]+\.[0-9]+\+keelson' "$stage/kube-apiserver" | sort -u) ||
        fail "$bin/kube-apiserver is not Keelson's"
    [[ $kubernetes != *$'\n'* ]] || fail "$bin/kube-apiserver names several Kubernetes versions"
    printf 'keelson %s\nkubernetes %s\n' "$version" "${kubernetes%+*}" > "$stage/VERSION"
}

mkdir -p "$out"
work=$(mktemp -d "$out/.envtest.XXXXXX")
trap 'rm -rf "$work"' EXIT
stage=$work/envtest
mkdir "$stage"
if [ -n "$package" ]; then
    version=$(dpkg-deb --field "$package" Version)
    dpkg-deb --extract "$package" "$work/package"
    bin=$work/package/usr/lib/keelson/bin
    for file in "$work"/package/usr/share/doc/keelson/{copyright,third-party-licenses.txt}; do
        if [ -e "$file" ]; then install -m 644 "$file" "$stage/"; else echo "warning: $package lacks ${file##*/}" >&2; fi
    done
else
    version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$repo/Cargo.toml")
    install -m 644 "$repo/LICENSE" "$stage/copyright"
fi
arch=$(arch_of "$bin/kube-apiserver")
stage_program "$bin/kube-apiserver" kube-apiserver
stage_program "$bin/kube-store" etcd
[ -n "$package" ] || strip_servers
write_versions
[[ -n $kubectl || ! -e $bin/kubectl ]] || kubectl=$bin/kubectl
[ -n "$kubectl" ] || kubectl=$("$repo/deploy/kubectl/fetch.sh" "$arch")
stage_program "$kubectl" kubectl

name=keelson-envtest-$version-linux-$arch.tar.gz
tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@${SOURCE_DATE_EPOCH:-0}" -C "$work" -c envtest | gzip -n > "$work/$name"
mv "$work/$name" "$out/"
echo "$out/$name"
