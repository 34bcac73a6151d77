#!/usr/bin/env bash
# A user with Rust logs in to a blank, lived-in machine, and runs the README's two commands with sudo in a clone of HEAD.
# After down.sh, the package makes a cluster there. The machine compiles everything itself, and has no route to the outside:
# it gets this host's Rust and downloads, and a directory as its apt source.
#   fresh-clone.sh [BIN_DIR]      the package's programs come from BIN_DIR (default target/release)
# Needs rustup, cargo-nextest and dpkg-dev.
# shellcheck disable=SC2016
export KEELSON_PROFILES=lived-in
. "$(dirname "$(realpath "$0")")/cluster.sh"
on_disk=yes
root=$work/host home=$work/host/home/dev cargo_home=${CARGO_HOME:-$HOME/.cargo}
kubeconfig=/var/lib/keelson/local/admin.conf
# The base system has these, but a blank machine does not.
node_packages=(conntrack containerd containernetworking-plugins nftables runc)
tool_packages=(build-essential curl e2fsprogs git iptables jq libprotobuf-dev protobuf-compiler python3-venv sudo unzip zstd)

# as_user COMMAND: in the clone, in a login session.
as_user() { machine host ssh -n -q -o BatchMode=yes -o StrictHostKeyChecking=no dev@localhost "cd keelson && $1"; }

enabled_units() { machine host systemctl list-unit-files --state=enabled --no-legend | cut -d' ' -f1; }

create_machine() {
    local path
    prepare deb
    machine_create host 1
    # These are on the disk itself, because containerd cannot keep its overlays on the machine's own.
    for path in home/dev var/lib/keelson; do
        mkdir -p "$root/$path" "$work/host.files/$path"
        mount --bind "$work/host.files/$path" "$root/$path"
    done
    mkdir "$home/.rustup"
    mount --bind -o ro "$(rustup show home)" "$home/.rustup"
    machine_boot host
    machine host umount /usr/local/bin
    quietly machine host systemctl disable --now containerd
    quietly machine host dpkg --remove "${node_packages[@]}"
}

provide_apt_source() {
    mkdir -p "$root/srv/debian/partial"
    quietly apt-get install -y --download-only --no-install-recommends -o Dir::Cache::pkgcache= \
        -o "Dir::State::status=$root/var/lib/dpkg/status" -o "Dir::Cache::archives=$root/srv/debian" \
        "${node_packages[@]}" "${tool_packages[@]}"
    env -C "$root/srv/debian" dpkg-scanpackages . > "$root/srv/debian/Packages"
    echo 'deb [trusted=yes] file:/srv/debian ./' > "$root/etc/apt/sources.list"
    quietly machine host sh -c 'apt-get update && apt-get install -y sudo'
}

provide_rust() {
    local proxy
    env -C "$repo" cargo fetch --locked --quiet
    install -D -t "$home/.cargo/bin" "$(command -v rustup)" "$(command -v cargo-nextest)"
    for proxy in cargo cargo-clippy cargo-fmt clippy-driver rustc rustdoc rustfmt; do ln -s rustup "$home/.cargo/bin/$proxy"; done
    mkdir "$home/.cargo/registry"
    cp -a "$cargo_home"/registry/{cache,index} "$home/.cargo/registry/"
    printf '[net]\noffline = true\n' > "$home/.cargo/config.toml"
}

provide_clone() {
    local name downloads=${CARGO_TARGET_DIR:-$repo/target}
    git clone --quiet --no-hardlinks "$repo" "$home/keelson"
    mkdir -p "$home/keelson/target/reference"
    for name in actionlint etcd fixtures kubernetes mdbook shellcheck; do
        quietly "$repo/tests/harness/reference/fetch.sh" $name
        cp -aH "$downloads/reference/$name" "$home/keelson/target/reference/"
    done
    cp -aH "$downloads/kubectl" "$home/keelson/target/"
}

create_user() {
    machine host sh -ec 'useradd --no-create-home --shell /bin/bash --password "*" dev
        echo "dev ALL=(ALL) NOPASSWD: ALL" > /etc/sudoers.d/dev
        ssh-keygen -q -t ed25519 -N "" -f /root/.ssh/id_ed25519
        install -D /root/.ssh/id_ed25519.pub /home/dev/.ssh/authorized_keys
        find /home/dev -path /home/dev/.rustup -prune -o -exec chown --no-dereference dev: {} +'
    equals root as_user 'sudo whoami'
    equals '' as_user 'sudo sh -c "command -v cargo containerd gcc kubectl || true"'
    enabled_units > "$work/units"
}

up_runs_the_sample() {
    timed up.sh as_user 'sudo deploy/up.sh'
    until_true 60 "the sample answers by its name" shows 'Hello from web' \
        as_user "sudo kubectl --kubeconfig $kubeconfig exec deployment/web -- fetch web"
}

quick_tests_pass() {
    timed "the quick tests" as_user 'sudo tests/run.sh quick'
    equals '' as_user 'find . ~/.cargo ! -user dev'
}

down_leaves_nothing() {
    quietly as_user 'sudo deploy/down.sh'
    same "no service was left enabled" "$work/units" <(enabled_units)
    equals '' machine host find /usr/local/bin -mindepth 1
    omits 'containerd|kube|keelson' machine host ps -eo comm
}

kubeadm_init_works() {
    cp "$programs"/packages/*.deb "$work/images/web.tar" "$root/srv/"
    quietly as_user 'sudo apt-get install -y /srv/*.deb && sudo kubeadm init && sudo kubeadm image import /srv/web.tar'
    use_admin_of host
    quietly k taint nodes host node-role.kubernetes.io/control-plane-
    deploy_application
    new_pod_works
    healthy host
}

run_steps create_machine provide_apt_source provide_rust provide_clone create_user up_runs_the_sample quick_tests_pass \
    down_leaves_nothing kubeadm_init_works
