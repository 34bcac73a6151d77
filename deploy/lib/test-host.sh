#!/usr/bin/env bash
# Tests host.sh with mocks of apt and Rust. Needs root, installs nothing, and needs no network.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../tests/system/machines/assert.sh"
. "$here/needs.sh"
. "$here/host.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
repo=$work/home/clone target=$work/target
mkdir -p "$work"/{bin,target} "$work"/home/{clone,.rustup,.cargo/bin}
echo 'rust-version = "1.95"' > "$repo/Cargo.toml"
export KEELSON_HOST_ROOT=$work/root PATH=$work/bin:$PATH
unset CARGO_HOME RUSTUP_HOME

# mock PROGRAM SCRIPT [DIR]
mock() { printf '#!/bin/sh\n%s\n' "$2" > "${3:-$work/bin}/$1" && chmod +x "${3:-$work/bin}/$1" && hash -r; }
# rust VERSION [DIR]
rust() { mock rustc "echo rustc $1" "${2:-}" && mock cargo "echo cargo $1" "${2:-}"; }

rust 1.100.0
need_rust
rust 1.63.0
fails_with 'Rust 1.95 or later is needed, but rustc is 1.63' need_rust
say "an old Rust is refused"

rust 1.95.0 "$work/home/.cargo/bin"
chown -R nobody "$work/home"
mock getent "echo nobody:x:65534:65534::$work/home:/bin/sh"
(
    SUDO_USER=nobody
    use_sudo_users_rust
    need_rust
    equals "$work/home/.rustup" printenv RUSTUP_HOME
    touch "$repo/built" "$CARGO_HOME/fetched" "$target/outside"
    ln -s "$target/outside" "$repo/link"
    return_files
)
equals '' find "$work/home" ! -user nobody
equals '' find "$work/target" ! -user root
say "under sudo, the user's Rust is found, and only the user's directories are returned"

mock ip 'echo BusyBox v1.35.0'
mock ctr true
mock containerd 'echo containerd github.com/containerd/containerd 1.4.13'
mock apt-get "echo \"\$*\" > $work/asked; cat $work/root/run/systemd/system-preset/* > $work/preset"
fails_with 'containerd is installed, but too old' install_packages containerd iproute2
shows ' containerd iproute2' cat "$work/asked"
say "a program that is present but unfit counts as missing"

equals 'disable *' cat "$work/preset"
test -e "$work/root/var/lib/keelson/containerd-left-off"
mock apt-get false
fails_with 'apt could not install iproute2' install_packages iproute2
equals '' find "$work/root/run" -type f
mock containerd 'echo containerd github.com/containerd/containerd/v2 v2.1.4'
equals '' install_packages containerd
say "units are disabled while apt runs, and no preset stays"
