#!/usr/bin/env bash
# A signed download site, served in the test network. On a blank machine, one install command gives a
# healthy cluster. apt, dnf and the tarball's installer refuse altered packages and indexes.
#   download.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
# Needs what deploy/release/publish.sh needs.
. "$(dirname "$(realpath "$0")")/cluster.sh"
. "$repo/deploy/release/testing.sh"
site=$work/site address=10.98.7.9:8080
export GNUPGHOME=$work/gnupg

publish() (
    trap 'gpgconf --kill gpg-agent' EXIT
    quietly "$repo/deploy/release/publish.sh" --site "$site" --url "http://$address" --key test "$@"
)

# The first indexes have expired, and are kept for a replay.
publish_site() {
    prepare all
    new_key test
    in_days -40 publish "$programs/packages"
    rm -r "$programs/packages"
    cp "$site/dists/stable/InRelease" "$work/expired"
    publish --valid-days 1
}

# The server runs on a machine, and so ends with the others.
serve_site() {
    machine_create server 9
    programs=$site machine_boot server
    quietly machine server systemd-run busybox httpd -f -p 8080 -h /usr/local/bin
}

# blank_machine NAME N: with curl, and without the distribution's repositories, which the test network cannot reach.
blank_machine() {
    machine_create "$1" "$2"
    : > "$work/$1/etc/apt/sources.list"
    add_curl "$1"
    machine_boot "$1"
    machine "$1" umount /usr/local/bin
    until_true 60 "$1 reaches the site" machine "$1" curl -fsS "http://$address/INDEX"
}

# install_on NAME [OPTION...]
install_on() { machine "$1" sh -c "curl -fsSL http://$address/install.sh | sh -s -- ${*:2}"; }

# refuses TEXT NAME [OPTION...]: nothing is installed.
refuses() { fails_with "$1" install_on "${@:2}" && test ! -e "$work/$2/usr/lib/keelson"; }

has_notices() {
    local doc=$work/$1/usr/share/doc/keelson
    shows aws-lc/LICENSE cat "$doc/third-party-licenses.txt"
    shows pkg:cargo/tokio@ jq -r '.components[].purl' "$doc/sbom.cdx.json"
    shows keelson machine "$1" kubeadm version -o short
}

remove_machine() { machine_off "$1" && umount "$work/$1" && rm -r "$work/$1".{files,pid}; }

apt_refuses_altered_files() {
    local dists=$site/dists/stable packages
    blank_machine deb 2
    packages=$dists/main/binary-$(dpkg --print-architecture)
    with_text_changed "$site/INDEX" release refuses 'no valid signature' deb
    with_text_changed "$dists/InRelease" Keelson refuses BADSIG deb
    with_file_replaced "$dists/InRelease" "$work/expired" refuses 'is expired' deb
    with_text_changed "$packages/by-hash/SHA256/$(sha256sum < "$packages/Packages" | cut -d' ' -f1)" admin \
        with_text_changed "$packages/Packages" admin refuses 'Hash Sum mismatch' deb
    test ! -e "$work/deb/etc/apt/sources.list.d/keelson.list"
    with_byte_changed "$site"/releases/*/*/*.deb 1000000 refuses 'Hash Sum mismatch' deb
}

tarball_is_verified() {
    with_byte_changed "$site"/releases/*/*/*.tar 1000000 refuses 'signed checksum' deb --method tar
    quietly install_on deb --method tar
    test -e "$work/deb/usr/lib/keelson/installed-files"
    has_notices deb
    remove_machine deb
}

# Debian's dnf does not know Debian's packages, so an empty RPM provides the dependencies.
dnf_verifies_and_installs() {
    base=$("$here/layer.sh" "$base" dnf rpm):$base blank_machine rpm 3
    empty_rpm "$work/rpm/root" system 1 noarch 'Provides: glibc = 2.36, libgcc, systemd, kmod, util-linux, iproute, nftables
Provides: conntrack-tools, tar, gzip, containerd, containernetworking-plugins, /bin/sh'
    quietly machine rpm rpm --install /root/system-1-1.noarch.rpm
    with_text_changed "$site/repodata/repomd.xml" primary refuses 'GPG signature' rpm --method dnf
    with_byte_changed "$site"/releases/*/*/*.rpm 1000000 refuses 'checksum' rpm --method dnf
    quietly install_on rpm --method dnf
    shows 'Key ID' machine rpm rpm --query --info keelson
    has_notices rpm
    remove_machine rpm
}

one_command_gives_a_cluster() {
    local began
    blank_machine blank 1
    began=${EPOCHREALTIME/./}
    timed "the installation and init" install_on blank init
    quietly machine blank kubeadm status --wait 10m
    say "from the download to a healthy cluster: $(milliseconds_since "$began") ms"
    shows 'ok installed' machine blank dpkg --status keelson
    shows ' Ready ' machine blank kubectl get nodes
    has_notices blank
    shows 'already the newest version' install_on blank
    shows '[ensure] unchanged' install_on blank init
}

run_steps publish_site serve_site apt_refuses_altered_files tarball_is_verified dnf_verifies_and_installs one_command_gives_a_cluster
