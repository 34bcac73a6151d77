#!/bin/sh
# Installs or upgrades Keelson from its download site. Every download must match the key below.
# It starts nothing, unless its arguments end with a command for kubeadm, which it runs with --ensure.
# The braces make the shell read the whole script first, so a download that was cut short runs nothing.
{
set -eu
umask 022
export LC_ALL=C
url='@URL@'
fingerprint='@FINGERPRINT@'
key='
@KEY@
'
usage='usage: install.sh [--version VERSION] [--method apt|dnf|tar] [--url MIRROR] [init|join ARGUMENT...]'
# The key and the time of the newest index that this machine has accepted.
record=/var/lib/keelson-release
index_bytes_max=1048576

fail() { echo "error: $*" >&2; exit 1; }
has() { command -v "$1" > /dev/null; }
field() { sed -n "s/^$1 //p" index; }

# download PATH FILE BYTES_MAX
download() {
    {
        if has curl; then curl -fsSL --connect-timeout 20 --speed-time 60 "$url/$1"; else wget -q -T 60 -O - "$url/$1"; fi || touch failed
    } | head -c "$3" > "$2"
    [ ! -e failed ] || fail "cannot download $url/$1, or it is too large"
}

read_index() {
    printf '%s' "${key#?}" > key.asc
    sed '1,/^$/d; /^[=-]/d' key.asc | base64 -d > key.gpg
    download INDEX signed-index $index_bytes_max
    gpgv --homedir "$work" --keyring "$work/key.gpg" --status-fd 1 --output index signed-index > status 2> /dev/null || echo failed >> status
    # gpgv succeeds for an expired or revoked key, but does not call its signature good.
    ! grep -q '^.GNUPG:. EXPKEYSIG ' status || fail "the key $fingerprint has expired: download this script again"
    { grep -q '^.GNUPG:. GOODSIG ' status && ! grep -qx failed status; } || fail "$url/INDEX has no valid signature of the key $fingerprint"
    [ "$(field keelson-index)" = 1 ] || fail "$url/INDEX has an unknown format: download this script again"
    [ "$(date +%s)" -le "$(field expires)" ] || fail "$url/INDEX has expired: the site is out of date, or this machine's clock is wrong"
    if [ -e $record ]; then
        read -r known_key known_time < $record || fail "$record is damaged: remove it"
        [ "$known_key" = "$fingerprint" ] || fail "this machine trusts the key $known_key; to trust $fingerprint instead, remove $record"
        [ "$(field signed)" -ge "$known_time" ] || fail "$url/INDEX is older than one that this machine has seen"
    fi
    echo "$fingerprint $(field signed)" | put $record
}

# put FILE: replaces a file with the input, in one step.
put() { mkdir -p "${1%/*}" && cat > "$1.new" && sync "$1.new" && mv -f "$1.new" "$1"; }

with_apt() {
    put /etc/apt/keyrings/keelson.gpg < key.gpg
    echo "deb [signed-by=/etc/apt/keyrings/keelson.gpg] $url stable main" > keelson.list
    # Another repository's failure is only a warning. Ours is added once it has been verified.
    apt-get -q update || echo "warning: some package lists are out of date" >&2
    apt-get -q update --no-list-cleanup -o APT::Update::Error-Mode=any -o "Dir::Etc::SourceList=$work/keelson.list" -o Dir::Etc::SourceParts=-
    put /etc/apt/sources.list.d/keelson.list < keelson.list
    DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-remove "keelson=$version"
}

with_dnf() {
    put /etc/pki/rpm-gpg/keelson.asc < key.asc
    printf '%s\n' '[keelson]' name=Keelson "baseurl=$url" gpgcheck=1 repo_gpgcheck=1 gpgkey=file:///etc/pki/rpm-gpg/keelson.asc \
        includepkgs=keelson skip_if_unavailable=1 | put /etc/yum.repos.d/keelson.repo
    dnf -y --refresh --setopt=keelson.skip_if_unavailable=0 install "keelson-$version"
}

with_tar() {
    download "$path" tarball "$size"
    [ "$(sha256sum < tarball)" = "$sum  -" ] || fail "$url/$path does not have the signed checksum"
    tar -xf tarball
    "./keelson-$version-linux-$arch/install.sh"
}

version='' method=''
while [ $# -gt 0 ]; do
    case $1 in
        --version) version=${2:?$usage}; version=${version#v} ;;
        --method) method=${2:?$usage} ;;
        --url) url=${2:?$usage}; url=${url%/} ;;
        init | join) break ;;
        -h | --help) echo "$usage"; exit 0 ;;
        *) fail "$usage" ;;
    esac
    shift 2
done
case $(uname -sm) in
    'Linux x86_64') arch=amd64 ;;
    'Linux aarch64') arch=arm64 ;;
    *) fail "Keelson runs on Linux, on amd64 and arm64" ;;
esac
if [ -z "$method" ]; then
    # An installation from a tarball stays one.
    if [ -e /usr/lib/keelson/installed-files ]; then method=tar
    elif has apt-get && [ -e /etc/debian_version ]; then method=apt
    elif has dnf; then method=dnf
    else method=tar; fi
fi
case $method in apt | dnf | tar) ;; *) fail "$usage" ;; esac
[ "$(id -u)" = 0 ] || fail "run as root"
has curl || has wget || fail "install curl or wget"

# The input may be the pipe that this script came from.
exec < /dev/null
if ! has gpgv; then
    case $method in
        apt) apt-get -q update || true; apt-get -q install -y gpgv ;;
        dnf) dnf -y install /usr/bin/gpgv ;;
        tar) fail "install gpgv, which is part of GnuPG" ;;
    esac
fi
# The tarball's installer runs a program from here, which /tmp often forbids.
work=$(mktemp -d /var/lib/keelson-download.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
start=$PWD
cd "$work"
read_index
field release | awk -v version="$version" -v arch="$arch" '$2 == arch && (version == "" || $1 == version)' | tail -n 1 > chosen
read -r version _ sum size path < chosen || fail "$url has no such release for $arch"
"with_$method"
if [ $# -gt 0 ]; then
    cd "$start"
    kubeadm "$@" --ensure
    exit
fi
[ "$method" = tar ] || echo "Installed Keelson $version. Continue with 'kubeadm init', 'kubeadm join' or 'kubeadm upgrade'."
}
