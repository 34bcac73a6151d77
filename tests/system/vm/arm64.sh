#!/usr/bin/env bash
# An emulated arm64 worker installs its package and joins an amd64 control node. Unoptimized programs are fast enough.
#   arm64.sh ARM64_BIN_DIR [BIN_DIR]      the control node's programs come from BIN_DIR (default target/release)
# Needs qemu-system-arm, qemu-user, qemu-user-static (registered in binfmt_misc) and crossbuild-essential-arm64.
arm64_bin=${1:?usage: arm64.sh ARM64_BIN_DIR [BIN_DIR]}
bin=${2:-}
. "$(dirname "$(realpath "$0")")/../machines/cluster.sh"

make_control_node() {
    machines_with_package c1
    form_cluster c1 --config /dev/stdin --token $token < "$repo/tests/system/vm/init.yaml"
    deploy_application
    outside ip tuntap add tap0 mode tap
    outside ip link set tap0 master $machines_bridge up
}

run_worker() {
    mkdir -p "$work/guest"
    cp -r "$work/admin.conf" "$repo/deploy/images" "$work/guest/"
    machine c1 kubeadm token create --print-join-command > "$work/guest/join"
    KEELSON_VM_ARCH=arm64 KEELSON_VM_NETNS=$machines_netns KEELSON_VM_PACKAGES=busybox-static KEELSON_VM_FILES=$work/guest \
        "$repo/tests/system/vm/run.sh" "$arm64_bin" "$repo/tests/system/vm/arm64-worker.sh"
}

run_steps make_control_node run_worker
