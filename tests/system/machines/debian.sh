#!/usr/bin/env bash
# Makes a stock Debian 12 root file system with the Keelson package's dependencies, unless DIR already holds it.
#   debian.sh DIR [PACKAGE...]
# SUITE and ARCH select another release or architecture. The latter needs qemu-user-static in binfmt_misc.
set -euo pipefail
base=${1:?usage: debian.sh DIR [PACKAGE...]}
packages=systemd,systemd-sysv,dbus,iproute2,nftables,conntrack,containerd,runc,containernetworking-plugins,procps,kmod
for package in "${@:2}"; do packages+=,$package; done
mkdir -p "$(dirname "$base")"
exec 9> "$base.lock"
flock 9
[ "$(cat "$base/.packages" 2> /dev/null)" != "$packages" ] || exit 0
export DEBIAN_FRONTEND=noninteractive
command -v debootstrap > /dev/null || { apt-get -qq update; apt-get -qq install -y --no-install-recommends debootstrap > /dev/null; }
rm -rf "$base"
mkdir -p "$base"

# The mirror and proxy that this machine's apt uses.
. "$(dirname "$(realpath "$0")")/../../../deploy/lib/download.sh"
mirror=$(debian_mirror || public_debian_mirror)
eval "$(apt-config shell http_proxy Acquire::http::Proxy)"
[ -z "${http_proxy:-}" ] || export http_proxy
debootstrap --variant=minbase --include="$packages" ${ARCH:+--arch="$ARCH"} "${SUITE:-bookworm}" "$base" \
    "$mirror" > "$base.log" 2>&1 9>&- ||
    { tail -5 "$base.log" >&2; exit 1; }
rm -rf "$base"/var/cache/apt/archives/*.deb "$base"/var/lib/apt/lists/*
: > "$base/etc/machine-id"
echo "$packages" > "$base/.packages"
