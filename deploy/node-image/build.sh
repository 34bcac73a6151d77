#!/usr/bin/env bash
# Builds the node image for kind, Docker and podman from a Keelson package and Debian 13's packages. Needs root.
#   deploy/node-image/build.sh [OPTION...]
#     --package FILE         the Debian package (default: build one with deploy/package/build.sh)
#     --out DIR              output directory (default: target/packages)
#     --cache DIR            keep Debian's files here; delete them to get Debian's updates
#     --no-compress          faster, for tests
# Another architecture than this machine's needs qemu-user-static in binfmt_misc.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
repo=$(cd "$here/../.." && pwd)
fail() { echo "error: $*" >&2; exit 1; }

package='' out=${CARGO_TARGET_DIR:-$repo/target}/packages cache='' compress=yes
compressed_bytes_max=200000000
while [ $# -gt 0 ]; do
    case $1 in
        --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
        --package) package=${2:?--package needs a file}; shift ;;
        --out) out=${2:?--out needs a directory}; shift ;;
        --cache) cache=${2:?--cache needs a directory}; shift ;;
        --no-compress) compress=no ;;
        -h | --help) sed -n '2,8s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
[ "$(id -u)" = 0 ] || fail "run this as root: it installs packages in a chroot"

# These would change the host, which shares its kernel with the node, or have no use in a container.
masked=(systemd-{sysctl,modules-load,binfmt,pstore,random-seed,remount-fs,logind,firstboot}.service
    proc-sys-fs-binfmt_misc.{automount,mount} sys-kernel-{config,debug,tracing}.mount kmod-static-nodes.service
    getty.target console-getty.service {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer e2scrub_reap.service)

# install_files DEB...
install_files() {
    install -D -t "$root/packages" "$@"
    chroot "$root" dpkg --force-unsafe-io --install --recursive /packages > "$work/dpkg.log" 2>&1 ||
        fail "dpkg failed: $(tail "$work/dpkg.log")"
    rm -r "$root/packages"
}

install_package() {
    install_files "$package"
    [ -x "$root/usr/lib/keelson/bin/kubectl" ] || fail "$package has no kubectl, which kind runs on the node"
    # Outside the package's directory kubeadm runs the programs in place. Otherwise each node would copy them.
    mv "$root/usr/lib/keelson/bin" "$root/usr/lib/keelson/in-place"
    ln -s in-place "$root/usr/lib/keelson/bin"
}

configure() {
    local name unit
    cp -r --no-preserve=ownership,mode "$here/files/." "$root/"
    for name in entrypoint create-cluster follow-address allow-mirrors; do
        install -D "$here/bin/$name.sh" "$root/usr/lib/keelson-node/$name"
    done
    for name in crictl kubeconfig; do install "$here/bin/$name.sh" "$root/usr/local/bin/$name"; done
    chroot "$root" /usr/bin/kubeadm version -o short > "$root/kind/version"
    for unit in "${masked[@]}"; do ln -sf /dev/null "$root/etc/systemd/system/$unit"; done
    chroot "$root" systemctl --quiet enable keelson-node-{pause,cluster}.service
    chroot "$root" systemctl --quiet set-default multi-user.target
}

# Licences stay.
trim() {
    find "$root/usr/share/doc" ! -type d ! -name copyright ! -path '*/doc/keelson/*' -delete
    rm -rf "$root"/usr/share/{man,info,locale}/* "$root"/var/{cache/apt,lib/apt/lists,log}/* "${root:?}"/dev/* "$root/.packages" \
        "$root"/etc/{hostname,resolv.conf} "$root/var/lib/dbus/machine-id"
    # The runtimes' test programs, plugins for physical networks, and converters for legacy character sets.
    rm -rf "$root"/usr/lib/{containerd,cni/cni-bridge-fp,*/gconv} \
        "$root"/usr/sbin/{fs-idmap,pidfd-kill,recvtty,remap-rootfs,sd-helper,seccompagent} \
        "$root"/usr/lib/cni/{dhcp,firewall,host-device,ipvlan,macvlan,sbr,static,vlan,vrf}
    : > "$root/etc/machine-id"
    (. "$here/../lib/download.sh" && public_debian_mirror) | sed 's/.*/deb & trixie main/' > "$root/etc/apt/sources.list"
}

# A docker archive with one layer. Unlike deploy/images/archive.sh it keeps owners, and sets a volume and a stop signal.
pack() {
    local dir=$work/archive layer config
    mkdir "$dir"
    tar --sort=name --numeric-owner -C "$root" -cf "$dir/layer.tar" .
    layer=$(sha256sum "$dir/layer.tar" | cut -d' ' -f1)
    sed "s/@ARCH@/$arch/; s/@VERSION@/$version/; s/@LAYER@/$layer/; s/@CREATED@/$(date -u -r "$package" +%FT%TZ)/" \
        "$here/config.json" > "$work/config.json"
    config=$(sha256sum "$work/config.json" | cut -d' ' -f1).json
    mv "$work/config.json" "$dir/$config"
    printf '[{"Config":"%s","RepoTags":["keelson.local/node:%s","keelson.local/node:latest"],"Layers":["layer.tar"]}]' \
        "$config" "$version" > "$dir/manifest.json"
    tar --owner=0 --group=0 -C "$dir" -cf - manifest.json "$config" layer.tar
}

mkdir -p "$out"
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf --one-file-system "$work"' EXIT
[ -n "$package" ] || package=$("$repo/deploy/package/build.sh" --format deb --no-compress --out "$work" | tail -n 1)
version=$(dpkg-deb --field "$package" Version)
arch=$(dpkg-deb --field "$package" Architecture)
root=$work/root debian=${cache:-$work}/trixie-$arch file=$out/keelson-node-$version-linux-$arch.tar
ARCH=$arch SUITE=trixie "$repo/tests/system/machines/debian.sh" "$debian" ca-certificates curl iptables jq
"$here/runtime.sh" "$debian" "$debian-runtime"
cp -a "$debian" "$root"
install_files "$debian-runtime"/*.deb
install_package
configure
trim
if [ $compress = yes ]; then
    file+=.gz
    pack | "$(command -v pigz || echo gzip)" -n > "$work/image"
    bytes=$(stat -c %s "$work/image")
    [ "$bytes" -le $compressed_bytes_max ] || fail "the image has $bytes bytes, and at most $compressed_bytes_max are allowed"
else
    pack > "$work/image"
fi
mv "$work/image" "$file"
echo "$file"
