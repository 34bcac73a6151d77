#!/usr/bin/env bash
# Measures the time from `kind create cluster` to a ready pod, with upstream's kubeadm and programs and Keelson's in turn.
#   tests/bench/kind.sh BIN_DIR [ROUNDS]      needs root and podman; default: 3 rounds, after one that fills the page cache
# Upstream's node image is Keelson's with other programs. KIND names kind's program.
set -euo pipefail
repo=$(realpath "$(dirname "$0")/../..")
here=$repo/tests/system/kind
bin=$(realpath -e "${1:?usage: kind.sh BIN_DIR [ROUNDS]}") rounds=${2:-3}
state=${KEELSON_MACHINES:-/var/lib/keelson/machines}
kept=$state/kind work=$state/kind/bench engine=podman poll=0.1 image=keelson.local/node
. "$here/../machines/assert.sh"
. "$here/../machines/upstream.sh"
. "$repo/tests/system/kind/engine.sh"
. "$repo/tests/system/kind/steps.sh"
. "$repo/tests/bench/medians.sh"

# The test host has no registry, and no network pod is counted against upstream.
upstream_configuration='kubeadmConfigPatches:
  - "{kind: ClusterConfiguration, imageRepository: keelson.local, dns: {imageTag: \"1\"}, etcd: {local: {imageTag: 3.5.0}}}"
  - "{kind: KubeletConfiguration, cgroupRoot: /}"'

# preload_images ROOT: the components' images are in containerd's store but not unpacked, as in kind's own node image.
preload_images() {
    local version name pid ctr=(ctr --address /run/preload.sock --namespace k8s.io images)
    version=$("$reference/kubeadm" version -o short)
    build_upstream_images
    containerd --config /dev/null --address /run/preload.sock --root "$1/var/lib/containerd" --state /run/preload 2> "$work/preload.log" &
    pid=$!
    until_true 30 "containerd runs" "${ctr[@]}" list
    for name in control node; do "${ctr[@]}" import --no-unpack "$work/images/$name.tar"; done
    "${ctr[@]}" tag keelson.local/{node:1,coredns:1,"kube-proxy:$version"}
    "${ctr[@]}" tag keelson.local/{control:1,etcd:3.5.0} keelson.local/kube-{apiserver,controller-manager,scheduler}:"$version"
    kill $pid && wait $pid
    echo "$version" > "$1/kind/version"
}

build_upstream_node() {
    local root=$work/root
    mkdir -p "$root" "$work/images"
    tar -xOf "$kept"/packages/*.tar layer.tar | tar -x -C "$root"
    cp --remove-destination "$reference"/{kubeadm,kubelet} "$root/usr/bin/"
    write_upstream_units "$root/usr/lib/systemd/system"
    chroot "$root" systemctl --quiet enable kubelet
    ptp_configuration | install -D -m 644 /dev/stdin "$root/etc/cni/net.d/20-other.conflist"
    mkdir -p "$root/opt/cni" && ln -s /usr/lib/cni "$root/opt/cni/bin"
    preload_images "$root"
    tar --numeric-owner -C "$root" -c . | podman import --quiet --change ENTRYPOINT='["/usr/lib/keelson-node/entrypoint"]' \
        --change VOLUME=/var --change ENV=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin - keelson.local/upstream-node
    rm -r "$root" "$work/images"
}

# measure IMAGE [FIELDS]: prints the milliseconds until kind returns, and until a pod is ready.
measure() {
    local image=$1 began=${EPOCHREALTIME/./} created
    create_cluster "${2:-}" >&2
    created=${EPOCHREALTIME/./}
    { load_web && run_pod web; } >&2
    echo $(((created - began) / 1000)) $(((${EPOCHREALTIME/./} - began) / 1000))
}

finish() {
    [ $? = 0 ] || { k get nodes,pods -A && k events -A --types Warning && k describe nodes; } >&2 || true
    remove_containers
    podman image rm --force keelson.local/upstream-node > /dev/null
}

if [ "${3:-}" != --isolated ]; then
    "$here/run.sh" "$bin" --build >&2
    "$repo/tests/harness/reference/fetch.sh" coredns > /dev/null
    "$repo/tests/harness/reference/fetch.sh" etcd > /dev/null
    KIND=${KIND:-$("$repo/tests/harness/reference/fetch.sh" kind)/kind} exec "$repo/tests/harness/isolated.sh" "$0" "$bin" "$rounds" --isolated
fi

shopt -s inherit_errexit
PATH=$reference:$PATH
start_engine >&2
trap finish EXIT
build_upstream_node > /dev/null

echo "round, side, and ms until: kind returns, a pod is ready"
for round in $(seq 0 "$rounds"); do
    for side in upstream keelson; do
        # The last cluster's files would otherwise be written out during this one's start.
        sync
        if [ $side = upstream ]; then times=$(measure keelson.local/upstream-node "$upstream_configuration"); else times=$(measure $image); fi
        echo "$round $side $times" | tee -a "$work/times"
        remove_containers
    done
done
print_medians "$work/times"
