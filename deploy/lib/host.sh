# shellcheck shell=bash disable=SC2154
# Checks and prepares the host for a build, a local cluster or the tests; sourced, not run. Expects: repo, target and fail.

# shellcheck source=deploy/images/programs.sh
. "$(dirname "${BASH_SOURCE[0]}")/../images/programs.sh"

sudo_user=''

# sudo hides the Rust of the user who ran it, so this puts it back. The caller must run return_files when it exits.
use_sudo_users_rust() {
    local home
    [[ $(id -u) = 0 && ${SUDO_USER:-root} != root ]] || return 0
    home=$(getent passwd "$SUDO_USER" | cut -d: -f6) || return 0
    sudo_user=$SUDO_USER
    # Only the outermost script returns the files.
    unset SUDO_USER
    [ ! -d "$home/.rustup" ] || export RUSTUP_HOME=${RUSTUP_HOME:-$home/.rustup}
    [ ! -d "$home/.cargo" ] || export CARGO_HOME=${CARGO_HOME:-$home/.cargo} PATH=$home/.cargo/bin:$PATH
}

# Gives that user what root has written in the user's own directories, where it would break the next cargo or git command.
return_files() {
    local path
    [ -n "$sudo_user" ] || return 0
    for path in "$repo" "$target" "${CARGO_HOME:-}" "${RUSTUP_HOME:-}"; do
        [ "$(stat -L -c %U "$path" 2> /dev/null)" = "$sudo_user" ] || continue
        find "$path/" -xdev -user root -exec chown --no-dereference "$sudo_user:" {} + || true
    done
}

# is_at_least MINIMUM VERSION
is_at_least() { [ -n "$2" ] && printf '%s\n' "$1" "$2" | sort -V -C; }

# version_of COMMAND...: the first MAJOR.MINOR in its output.
version_of() { "$@" 2> /dev/null | grep -oE '[0-9]+\.[0-9]+' | sed -n 1p || true; }

minimum_rust() { sed -n 's/^rust-version = "\(.*\)"/\1/p' "$repo/Cargo.toml"; }

need_rust() {
    local minimum found program advice
    minimum=$(minimum_rust)
    advice="install it from https://rustup.rs"
    ! command -v rustup > /dev/null || advice="run 'rustup update stable && rustup default stable'"
    for program in rustc cargo; do
        found=$(cd "$repo" && version_of $program --version)
        is_at_least "$minimum" "$found" ||
            fail "Rust $minimum or later is needed, but $program is ${found:-missing}: $advice${sudo_user:+, as $sudo_user}"
    done
}

# has_package NAME: whether the host can do that Debian package's job, also with a program from elsewhere.
has_package() {
    case $1 in
        build-essential) gcc_links_statically ;;
        busybox-static) busybox_has_httpd ;;
        ca-certificates) [[ -s /etc/ssl/certs/ca-certificates.crt || -d /etc/pki/ca-trust ]] ;;
        chromium) "${CHROMIUM:-chromium}" --version ;;
        containerd) is_at_least 1.6 "$(version_of containerd --version)" && command -v ctr ;;
        containernetworking-plugins) [[ -x /usr/lib/cni/bridge && -x /usr/lib/cni/host-local ]] ;;
        # busybox has lesser programs with these names.
        iproute2) [[ $(ip -V) = *iproute2* ]] ;;
        procps) [[ $(sysctl -V) = *procps* ]] ;;
        kmod) [ ! -d "/lib/modules/$(uname -r)" ] || [[ $(modprobe --version) = *kmod* ]] ;;
        nftables) nft --version ;;
        protobuf-compiler) protoc --version ;;
        libprotobuf-dev) protoc --descriptor_set_out=/dev/null google/protobuf/descriptor.proto ;;
        python3-venv) python3 -c 'import ensurepip' ;;
        conntrack | crun | curl | git | jq | runc | zstd) "$1" --version ;;
        *) [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$1")" = installed ] ;;
    esac > /dev/null 2>&1
}

# Debian's packages enable and start their units unless a preset says otherwise. These presets end with the installation.
apt_install() (
    presets=("${KEELSON_HOST_ROOT:-}"/run/systemd/{system,user}-preset/00-keelson-$$.preset)
    trap 'rm -f "${presets[@]}"' EXIT
    for preset in "${presets[@]}"; do install -D -m 644 /dev/stdin "$preset" <<< 'disable *' || exit; done
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    # One broken source fails the update, but rarely the installation.
    apt-get -qq update || true
    apt-get -qq install -y --no-install-recommends -o DPkg::Lock::Timeout=120 "$@" > /dev/null || exit
    # A node does need this service, so Keelson's package starts it if it finds this file.
    [[ " $* " != *' containerd '* ]] || install -D -m 644 /dev/null "${KEELSON_HOST_ROOT:-}/var/lib/keelson/containerd-left-off"
)

# install_packages NAME...: installs those that the host lacks.
install_packages() {
    local name missing=()
    for name; do has_package "$name" || missing+=("$name"); done
    [ ${#missing[@]} != 0 ] || return 0
    command -v apt-get > /dev/null || fail "this host has no apt: install its equivalents of Debian's ${missing[*]}"
    [ "$(id -u)" = 0 ] || fail "run as root or with sudo, to install ${missing[*]}"
    echo "installing ${missing[*]}"
    apt_install "${missing[@]}" || fail "apt could not install ${missing[*]}"
    hash -r
    for name in "${missing[@]}"; do
        has_package "$name" || fail "$name is installed, but too old or hidden by another program on the PATH"
    done
}
