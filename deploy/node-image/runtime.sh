#!/usr/bin/env bash
# Downloads the packages of containerd 2 and runc for a Debian 13 root file system, which has containerd 1.7 and runc 1.1.
#   runtime.sh ROOT DIR      DIR is kept if it exists
# They come from Debian unstable, through ROOT's mirror, and apt checks them against ROOT's keyring.
set -euo pipefail
root=$(realpath "${1:?usage: runtime.sh ROOT DIR}") out=${2:?usage: runtime.sh ROOT DIR}
[ ! -d "$out" ] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists/partial,packages}
read -r _ mirror _ < "$root/etc/apt/sources.list"
arch=$(dpkg-query --admindir "$root/var/lib/dpkg" --show --showformat '${Architecture}' dpkg)
echo "deb [signed-by=$root/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" > "$work/sources.list"
apt=(apt-get -qq -o "Dir::Etc::sourcelist=$work/sources.list" -o Dir::Etc::sourceparts=- -o "Dir::State::lists=$work/lists"
    -o Dir::State::status=/dev/null -o "Dir::Cache=$work" -o "APT::Architecture=$arch" -o "APT::Architectures=$arch"
    -o APT::Sandbox::User=root -o Acquire::Languages=none)
"${apt[@]}" update --error-on=any
env -C "$work/packages" "${apt[@]}" download containerd runc
version=$(dpkg-deb --field "$work"/packages/containerd_*.deb Version)
[[ $version = 2.* ]] || { echo "error: Debian unstable has containerd $version, but version 2 is needed" >&2; exit 1; }
mv "$work/packages" "$out"
