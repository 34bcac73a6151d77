# shellcheck shell=bash disable=SC2154,SC2016
# Makes machines into a cluster of upstream's kubeadm, without a registry; sourced after cluster.sh, not run.
. "$repo/deploy/images/archive.sh"
. "$repo/deploy/images/programs.sh"
reference=$("$repo/tests/harness/reference/fetch.sh" kubernetes)

# pack_programs IMAGE ENTRYPOINT FILE...: an image with these programs and their libraries, and what is in $work/rootfs.
pack_programs() {
    local out=$work/images root=$work/rootfs
    mkdir -p "$root"/{bin,run}
    cp "${@:3}" "$root/bin/"
    add_libraries "$root" "${@:3}"
    archive "$1:1" "$root" "$2"
    rm -r "$root" "$work/archive"
}

build_upstream_images() {
    pack_programs control null "$reference"/kube-{apiserver,controller-manager,scheduler} "$("$repo/tests/harness/reference/fetch.sh" etcd)/etcd"
    build_node_image "$reference/kube-proxy" "$("$repo/tests/harness/reference/fetch.sh" coredns)/coredns"
}

# build_node_image FILE...: the image of kube-proxy and CoreDNS, with these programs, iptables and nft.
build_node_image() {
    local name
    mkdir -p "$work"/rootfs/{bin,usr/local}
    ln -s /bin "$work/rootfs/usr/local/bin"
    for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$work/rootfs/bin/$name"; done
    cp -r --parents /usr/lib/*/xtables "$work/rootfs/"
    cp --parents /lib/*-linux-gnu/libm.so.6 "$work/rootfs/"
    pack_programs node '["/bin/coredns"]' "$@" /usr/sbin/{xtables-nft-multi,nft}
}

# write_upstream_units DIR
write_upstream_units() {
    mkdir -p "$1/kubelet.service.d"
    printf '%s\n' '[Service]' ExecStart=/usr/bin/kubelet Restart=always RestartSec=2 '[Install]' WantedBy=multi-user.target > "$1/kubelet.service"
    printf '%s\n' '[Service]' EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env EnvironmentFile=-/etc/default/kubelet ExecStart= \
        'ExecStart=/usr/bin/kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS' \
        > "$1/kubelet.service.d/10-kubeadm.conf"
}

# One package in place of upstream's kubelet and kubeadm, with their paths. Its removal stops the kubelet.
build_upstream_package() {
    local root=$work/package
    mkdir -p "$root"/{DEBIAN,usr/bin} "$programs/upstream"
    cp "$reference"/{kubelet,kubeadm} "$programs/upstream/"
    ln -s /usr/local/bin/upstream/{kubelet,kubeadm} "$root/usr/bin/"
    printf '%s\n' 'Package: kubelet' 'Version: 1' 'Architecture: all' 'Maintainer: none' 'Description: test' > "$root/DEBIAN/control"
    printf '%s\n' '#!/bin/sh' 'systemctl --no-reload disable --now kubelet' | install /dev/stdin "$root/DEBIAN/prerm"
    write_upstream_units "$root/usr/lib/systemd/system"
    quietly dpkg-deb --build "$root" "$programs/upstream/kubelet.deb"
}

adopt() { machine "$1" "$ours" adopt "${@:2}"; }
build_upstream() { build_upstream_images; build_upstream_package; }

# install_upstream_images NAME node|control
install_upstream_images() {
    local version name
    version=$("$reference/kubeadm" version -o short)
    for name in pause node; do import_image "$1" $name; done
    quietly machine "$1" ctr -n k8s.io images tag keelson.local/{node:1,coredns:1,"kube-proxy:$version"}
    if [ "$2" = control ]; then
        import_image "$1" control
        quietly machine "$1" ctr -n k8s.io images tag keelson.local/{control:1,etcd:3.5.0} keelson.local/kube-{apiserver,controller-manager,scheduler}:"$version"
    fi
    echo 'nameserver 10.98.7.254' | install -m 644 /dev/stdin "$work/$1/etc/resolv.conf"
}

# upstream_machine NAME N: a name that starts with c gets the control plane's images too.
upstream_machine() {
    new_machine "$1" "$2"
    if [[ $1 = c* ]]; then install_upstream_images "$1" control; else install_upstream_images "$1" node; fi
    # Upstream's kubelet insists on the kernel's log and on some of its settings. It gets files in their place.
    machine "$1" sh -ec 'for name in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops; do
        file=$(mktemp -p /run); echo 0 > $file; mount --bind $file /proc/sys/$name; done'
    machine "$1" touch /dev/kmsg
    quietly machine "$1" sh -c 'dpkg -i /usr/local/bin/upstream/kubelet.deb && systemctl enable kubelet'
}

# init_upstream EDITS [FLAG...]: upstream's init on c1, with adopt/kubeadm.yaml after those commands of sed. Optional: driver.
init_upstream() {
    sed -e "s/@TOKEN@/$token/; s/@KEY@/$key/; s/@DRIVER@/${driver:-cgroupfs}/; s/@VERSION@/$("$reference/kubeadm" version -o short)/" \
        -e "$1" "$here/adopt/kubeadm.yaml" > "$programs/kubeadm.yaml"
    form_cluster c1 --config /usr/local/bin/kubeadm.yaml "${@:2}"
}

use_systemd_cgroups() {
    configure_systemd_cgroups "$1"
    machine "$1" sh -c 'systemctl daemon-reexec && systemctl restart containerd'
}

# bridge_configuration NAME N: a pod network that is not Keelson's, in which machine N has 10.244.N.0/24.
bridge_configuration() {
    mkdir -p "$work/$1/etc/cni/net.d"
    echo '{"cniVersion": "0.4.0", "name": "other", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
        "ipam": {"type": "host-local", "subnet": "10.244.'"$2"'.0/24"}}]}' > "$work/$1/etc/cni/net.d/20-other.conflist"
}

# bridge_network NAME N: that network, with routes between the machines 1 to 4.
bridge_network() {
    local other
    bridge_configuration "$@"
    for other in 1 2 3 4; do
        [ "$other" != "$2" ] || continue
        machine "$1" ip route add "10.244.$other.0/24" via "10.98.7.$other"
        printf '[Route]\nDestination=10.244.%s.0/24\nGateway=10.98.7.%s\n' $other $other >> "$work/$1/etc/systemd/network/10-host0.network"
    done
}

# One node, c1, without options. The remaining settings are those that a container without a registry needs.
plain_upstream_cluster() {
    build_upstream
    upstream_machine c1 1
    bridge_network c1 1
    init_upstream "/^apiServer:/,/extraVolumes/d; /$token\|$key\|^controlPlaneEndpoint/d"
    quietly k wait --for=condition=Ready node/c1 --timeout=120s
}
