#!/bin/sh
# Installs Keelson from this directory, without network access. It starts and restarts nothing.
#   ./install.sh [--uninstall]
set -eu
umask 022
cd "$(dirname "$0")"
list=/usr/lib/keelson/installed-files
fail() { echo "error: $*" >&2; exit 1; }

case ${1:-} in
    '' | --uninstall) ;;
    -h | --help) sed -n '2,3s/^# //p' install.sh; exit 0 ;;
    *) fail "unknown option $1 (see --help)" ;;
esac
[ "$(id -u)" = 0 ] || fail "run as root"

if [ $# -gt 0 ]; then
    [ -e $list ] || fail "this installer has not installed Keelson here"
    ./prerm remove
    (cd / && xargs rm -f < $list)
    rm -rf /usr/lib/keelson /usr/share/doc/keelson
    exit 0
fi

sha256sum --quiet --check SHA256SUMS || fail "the files are damaged"
version=$(usr/lib/keelson/bin/kubeadm version -o short) || fail "these binaries do not run on this machine"
for program in usr/bin/*; do
    [ -e $list ] || [ ! -e "/$program" ] || fail "/$program belongs to another installation: remove that first"
done
mkdir -p /usr/lib/keelson
{ [ ! -e $list ] || cat $list; find usr ! -type d; } | sort -u > $list.new
sync $list.new
mv -f $list.new $list
sync /usr/lib/keelson
# Each file is replaced by a rename: the running release holds hard links to the old ones.
find usr ! -type d | while read -r file; do
    mkdir -p "/${file%/*}"
    cp -P --remove-destination "$file" "/$file.new"
    [ -L "$file" ] || chmod a+rX "/$file.new"
done
# Without this, a power cut could leave empty programs in place of the old ones.
sync -f /usr/bin /usr/lib/keelson /usr/share
find usr ! -type d | while read -r file; do mv -f "/$file.new" "/$file"; done
sync -f /usr/bin /usr/lib/keelson /usr/share
./postinst configure
echo "Installed $version. Continue with 'kubeadm init', 'kubeadm join' or 'kubeadm upgrade'."
