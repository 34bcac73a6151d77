#!/usr/bin/env bash
# Installs the Debian packages and the test runner that the quick and ci tiers need, where they are missing. Needs root.
#   install.sh [PACKAGE...]      these packages too
set -euo pipefail
# shellcheck source=deploy/images/programs.sh
. "$(dirname "$(realpath "$0")")/../../deploy/images/programs.sh"

missing=()
for name; do
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$name" 2> /dev/null)" = installed ] || missing+=("$name")
done
command -v protoc > /dev/null || missing+=(protobuf-compiler)
[ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
gcc_links_statically || missing+=(build-essential)
command -v etcd > /dev/null || missing+=(etcd-server)
command -v etcdctl > /dev/null || missing+=(etcd-client)
command -v nft > /dev/null || missing+=(nftables)
command -v conntrack > /dev/null || missing+=(conntrack)
command -v curl > /dev/null || missing+=(curl)
command -v ip > /dev/null || missing+=(iproute2)
[ ! -d "/lib/modules/$(uname -r)" ] || command -v modprobe > /dev/null || missing+=(kmod)
command -v mkfs.ext4 > /dev/null || missing+=(e2fsprogs)
command -v containerd > /dev/null || missing+=(containerd runc)
command -v crun > /dev/null || missing+=(crun)
[ -x /usr/lib/cni/bridge ] || missing+=(containernetworking-plugins)
busybox_has_httpd || missing+=(busybox-static)
command -v debootstrap > /dev/null || missing+=(debootstrap)
command -v systemd-nspawn > /dev/null || missing+=(systemd-container)
command -v openssl > /dev/null || missing+=(openssl)
command -v iptables > /dev/null || missing+=(iptables)
command -v unzip > /dev/null || missing+=(unzip)
command -v zstd > /dev/null || missing+=(zstd)
command -v jq > /dev/null || missing+=(jq)
compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' > /dev/null || missing+=(libfaketime)
command -v shellcheck > /dev/null || missing+=(shellcheck)
command -v npm > /dev/null || missing+=(nodejs npm)
command -v chromium > /dev/null || missing+=(chromium fonts-liberation)
python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
if [ ${#missing[@]} -gt 0 ]; then
    echo "installing ${missing[*]}"
    export DEBIAN_FRONTEND=noninteractive
    apt-get -qq update
    apt-get -qq install -y --no-install-recommends "${missing[@]}" > /dev/null
fi
command -v cargo-nextest > /dev/null || { echo "installing cargo-nextest"; cargo install --locked cargo-nextest; }
