#!/usr/bin/env bash
# An emulated arm64 machine installs its package and becomes a one-node cluster.
#   arm64-control.sh [ARM64_BIN_DIR]      without it, the programs are cross-compiled
# Needs qemu-user and crossbuild-essential-arm64, and what guest.sh needs.
# shellcheck disable=SC2016
arm64_bin=${1:-} guest_arch=arm64
# The guest's clock follows the instructions that it executes, so slow emulation causes no timeouts.
qemu_options=(-icount shift=0)
. "$(dirname "$(realpath "$0")")/guest.sh"
poll=10

# Unpacks each installed package's arm64 build over it, which saves running the installation scripts under emulation.
make_machine() {
    local layers packages file root=$work/vm
    prepare_machines
    layers=$(guest_layers ca-certificates)
    base=$layers machine_create vm 2
    mapfile -t packages < <(in_guest_root dpkg-query -Wf '${Package} ${Architecture}\n' | sed -n 's/ amd64$//p')
    fetch_kernel
    guest_apt apt-get update
    guest_download "$work/debs" "${packages[@]}"
    rm -rf "$root"/{usr/lib/x86_64-linux-gnu,etc/ld.so.cache,var/lib/dpkg/arch}
    for file in "$work"/debs/*.deb; do
        dpkg-deb --fsys-tarfile "$file" | tar -x -C "$root" --keep-directory-symlink --exclude ./etc
    done
    sed -i 's/^Architecture: amd64/Architecture: arm64/' "$root/var/lib/dpkg/status"
    for file in "$root"/var/lib/dpkg/info/*:amd64.*; do mv "$file" "${file/:amd64./:arm64.}"; done
    cp -r "$repo/deploy/images" "$vm/init.yaml" "$root/root/"
}

add_package() {
    quietly "$repo/deploy/package/build.sh" --arch arm64 ${arm64_bin:+--bin-dir "$arm64_bin"} --out "$work/vm/root" --format deb \
        --no-compress --no-kubectl --portable
}

init() {
    quietly guest sh -c 'dpkg -i keelson_*.deb'
    quietly guest kubeadm init --config init.yaml
    guest cat /etc/kubernetes/admin.conf > "$work/admin.conf"
    shows linux/arm64 k get --raw /version
}

# With the package's pause image in place, only the sample application is built.
deploy() {
    quietly guest sh -ec 'install -D /usr/lib/keelson/pause.tar out/pause.tar; images/build.sh out; kubeadm image import out/web.tar'
    quietly k create deployment web --image keelson.local/web:1
    quietly k expose deployment web --port 80
    quietly k create ingress web --rule 'web.test/*=web:80'
    quietly k apply -f "$here/claim.yaml"
}

cluster_works() {
    quietly k rollout status deployment/web --timeout=900s
    equals aarch64 k exec deployment/web -- uname -m
    until_true 600 "a pod reaches a Service by name" shows 'Hello from web' k exec deployment/web -- fetch web
    until_true 600 "the Ingress answers" shows 'Hello from web' \
        outside curl --noproxy '*' -sSf --max-time 30 -H 'Host: web.test' http://10.98.7.2
    until_true 600 "a pod has written to its claim" equals Succeeded k get pod data -o jsonpath='{.status.phase}'
    until_true 600 "the cluster is healthy" guest kubeadm status
    no_guest_unit_crashed
}

back_up_and_reset() {
    quietly guest kubeadm backup
    quietly guest kubeadm reset --force
}

run_steps make_machine add_package guest_make_disk guest_boot init deploy cluster_works back_up_and_reset
