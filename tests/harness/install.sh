#!/usr/bin/env bash
# Installs the Debian packages, Rust tools and upstream's files that suites need, where they are missing.
#   install.sh [--for NEEDS] [PACKAGE...]      these packages too
# NEEDS are words of that column of tests/suites.tsv. The default covers the quick and ci tiers.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
repo=$(realpath "$here/../..")
. "$here/../../deploy/lib/needs.sh"
. "$here/../../deploy/lib/host.sh"
needs='build machines'
[ "${1:-}" != --for ] || { needs=${2:?--for needs words} && shift 2; }
needs() { [[ $needs =~ $1 ]]; }

# What cannot be installed comes first, and then what may be out of reach.
! needs 'build|cluster|machines|qemu' || [ "$(id -u)" = 0 ] || fail "run as root or with sudo: the tests make namespaces and mounts"
need_rust
! needs micromamba || [ -n "${OPENSEARCH:-}" ] || need micromamba "it from https://mamba.readthedocs.io, or set OPENSEARCH"
install_packages ca-certificates curl
! needs CRDs || "$here/reference/fetch.sh" gateway-api > /dev/null

packages=(build-essential git jq libprotobuf-dev protobuf-compiler python3-venv unzip zstd "$@")
! needs 'build|cluster|machines|qemu' || packages+=(busybox-static conntrack e2fsprogs iproute2 iptables kmod nftables openssl procps)
! needs 'cluster|machines|qemu' || packages+=(containerd containernetworking-plugins crun libfaketime runc)
! needs 'machines|qemu' || packages+=(debootstrap systemd-container)
! needs qemu || packages+=(openssh-client qemu-system-x86)
install_packages "${packages[@]}"
# The guests' kernel needs depmod, even on a host whose own kernel has no modules.
! needs qemu || command -v depmod > /dev/null || apt_install kmod

for component in rustfmt clippy; do
    cargo "${component#rust}" --version > /dev/null 2>&1 || rustup component add $component || fail "install $component for this Rust"
done
if needs 'build|cluster|machines|qemu' && ! cargo nextest --version > /dev/null 2>&1; then
    echo "installing cargo-nextest"
    # The latest version may need a later Rust.
    cargo install --locked cargo-nextest@0.9.143
fi
