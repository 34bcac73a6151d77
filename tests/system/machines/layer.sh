#!/usr/bin/env bash
# Prints a directory that adds Debian packages to a root file system as an overlay layer. It is made on first use,
# beside BASE, which does not change.
#   layer.sh BASE PACKAGE...      each is a name or one of apt's patterns
set -euo pipefail
base=${1:?usage: layer.sh BASE PACKAGE...}
mapfile -t packages < <(printf '%s\n' "${@:2}" | sort -u)
layer=$base-layers/$({ echo "${packages[*]}"; cat "$base/var/lib/dpkg/status"; } | sha256sum | cut -c-16)

install_packages() {
    local base=$1 layer=$2 root=$2.new/root
    mkdir -p "$layer.new"/{upper,work,root}
    mount -t overlay overlay "$root" -o "lowerdir=$base,upperdir=$layer.new/upper,workdir=$layer.new/work"
    # This machine's apt downloads, so that its mirror and proxy apply. The installation has no network.
    mkdir -p "$root/packages/partial"
    local download=(apt-get -qq install -y --download-only --no-install-recommends -o Dir::Cache::pkgcache=
        -o "Dir::State::status=$root/var/lib/dpkg/status" -o "Dir::Cache::archives=$root/packages" "${@:3}")
    "${download[@]}" || { apt-get -qq update; "${download[@]}"; }
    install /dev/stdin "$root/usr/sbin/policy-rc.d" <<< $'#!/bin/sh\nexit 101'
    mount -t proc -o ro proc "$root/proc"
    DEBIAN_FRONTEND=noninteractive unshare --net chroot "$root" \
        sh -c 'apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io /packages/*.deb'
    rm -r "$root/packages" "$root/usr/sbin/policy-rc.d"
    : > "$root/etc/machine-id"
}
export -f install_packages

mkdir -p "${layer%/*}"
exec 9> "$layer.lock"
flock 9
if [ ! -d "$layer" ]; then
    rm -rf "$layer.new"
    unshare --mount bash -ec 'install_packages "$@"' - "$base" "$layer" "${packages[@]}" > "$layer.log" 2>&1 ||
        { tail -n 20 "$layer.log" >&2; exit 1; }
    mv "$layer.new/upper" "$layer"
    rm -r "$layer.new"
fi
echo "$layer"
