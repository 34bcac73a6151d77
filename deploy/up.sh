#!/usr/bin/env bash
# Starts a one-node cluster on this machine and deploys the sample application. Safe to run again.
#   deploy/up.sh [--dir DIR] [--node-name NAME] [--runtime crun|runc] [--release | --no-build] [--no-sample] [--addons LIST]
# --addons takes names, default, all or none (docs/addons.md). Without it, an existing cluster keeps its add-ons.
# --release builds fully optimized programs, which takes much longer.
# All state is below DIR (default /var/lib/keelson/local): DIR/admin.conf is the administrator's kubeconfig,
# DIR/run/NAME.pid a process's id, DIR/log/NAME.log its log. deploy/down.sh removes it all.
. "$(dirname "$0")/lib/local.sh"
. "$repo/deploy/lib/build.sh"

build=yes profile=local sample=yes runtime=crun crun= node=$(hostname | tr '[:upper:]' '[:lower:]')
addons=()
while [ $# -gt 0 ]; do
    case $1 in
        --dir) dir=${2:?--dir needs a directory}; shift ;;
        --dir=*) dir=${1#*=} ;;
        --node-name) node=${2:?--node-name needs a name}; shift ;;
        --node-name=*) node=${1#*=} ;;
        --runtime) runtime=${2:?--runtime needs a name}; shift ;;
        --runtime=*) runtime=${1#*=} ;;
        --addons) addons=("--addons=${2:?--addons needs a list}"); shift ;;
        --addons=*) addons=("$1") ;;
        --release) profile=release ;;
        --no-build) build=no ;;
        --no-sample) sample=no ;;
        -h | --help) sed -n '2,7s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
case $runtime in crun | runc) ;; *) fail "unknown runtime $runtime: crun or runc" ;; esac
as_root
dir=$(realpath -ms "$dir")
bin=$(binaries)
socket=$dir/run/containerd/containerd.sock

apt_install() {
    say "installing $*"
    export DEBIAN_FRONTEND=noninteractive
    [ -n "${apt_updated:-}" ] || apt-get -qq update || return
    apt_updated=yes
    apt-get -qq install -y --no-install-recommends "$@" > /dev/null
}

install_missing() {
    local missing=() pair
    for pair in gcc:build-essential protoc:protobuf-compiler containerd:containerd runc:runc nft:nftables ip:iproute2 \
        conntrack:conntrack busybox:busybox-static; do
        command -v "${pair%%:*}" > /dev/null || missing+=("${pair##*:}")
    done
    [ $build = no ] || [ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
    [ -x /usr/lib/cni/bridge ] || missing+=(containernetworking-plugins)
    [ ${#missing[@]} = 0 ] || apt_install "${missing[@]}" || fail "apt could not install ${missing[*]}"
}

# Installs the pinned kubectl, unless the host has one as new.
provide_kubectl() {
    local arch version program missing=() link=$repo/deploy/kubectl/link.sh
    arch=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
    version=$(awk -v arch="$arch" '$1 == arch {print $2}' "$repo/deploy/kubectl/pins")
    if "$link" wanted "$version"; then
        for program in curl unzip zstd; do command -v $program > /dev/null || missing+=($program); done
        [ ${#missing[@]} = 0 ] || apt_install ca-certificates "${missing[@]}" || true
        say "installing kubectl $version"
        if program=$("$repo/deploy/kubectl/fetch.sh" "$arch"); then
            install -D "$program" "$dir/bin/kubectl"
            PATH=$dir/bin:$PATH
        else
            command -v kubectl > /dev/null || fail "kubectl could not be downloaded: install it and run this again"
            echo "warning: using the host's old kubectl, which may lack commands that the manual uses" >&2
        fi
    fi
    [ ! -x "$dir/bin/kubectl" ] || PATH=${PATH#"$dir/bin:"} "$link" add "$dir/bin/kubectl"
}

# Lets kubeadm find this cluster. A cluster in the default directory also puts kubeadm on the PATH, if there is none.
provide_kubeadm() {
    mkdir -p "$dir/bin"
    ln -sfn "$dir" $current_link
    ln -sfn "$(realpath "$bin")/kubeadm" "$dir/bin/kubeadm"
    [ "$dir" != $default_dir ] || PATH=${PATH#"$dir/bin:"} command -v kubeadm > /dev/null ||
        ln -sfn "$dir/bin/kubeadm" /usr/local/bin/kubeadm || echo "warning: kubeadm is not on the PATH; it is $dir/bin/kubeadm" >&2
}

# crun starts pods faster than runc (docs/decisions/0007-crun-on-the-local-cluster.md), but nothing
# depends on it.
choose_runtime() {
    mkdir -p "$dir/log"
    if [ "$runtime" = crun ] && ! command -v crun > /dev/null; then
        apt_install crun 2> "$dir/log/crun.log"
    fi
    find_crun > "$dir/log/crun.log" 2>&1
    [ "$runtime" = crun ] && [ -z "$crun" ] || return 0
    say "crun does not work on this host (see $dir/log/crun.log); using runc"
    runtime=runc
}

# Sets `crun` to the program that runs containers here: crun itself, or a wrapper on hybrid cgroup hosts, which crun
# rejects. Leaves it empty if neither works.
find_crun() {
    local program both=$dir/bin/crun
    program=$(command -v crun) || return 0
    if runs_containers "$program"; then
        crun=$program
    elif [ -e /sys/fs/cgroup/unified/cgroup.controllers ]; then
        mkdir -p "$dir/bin"
        gcc -Os -s -DCRUN="\"$program\"" -o "$both" "$repo/deploy/runtime/crun-v1.c" && runs_containers "$both" && crun=$both
    fi
    return 0
}

# runs_containers PROGRAM: whether the runtime can start a container on this host.
runs_containers() {
    local bundle id=keelson-probe-$$ oci_version=1.0.0
    # containerd 2 writes a version that older builds of crun reject.
    ! containerd --version | grep -qE ' v?2\.[0-9]' || oci_version=1.2.0
    bundle=$(mktemp -d) && mkdir "$bundle/rootfs" && cp "$(command -v busybox)" "$bundle/rootfs/busybox" &&
        "$1" spec --bundle "$bundle" &&
        sed -i 's|"sh"|"/busybox", "true"|; s|"terminal": true|"terminal": false|' "$bundle/config.json" &&
        sed -i "s|\"ociVersion\": \"[^\"]*|\"ociVersion\": \"$oci_version|" "$bundle/config.json" &&
        "$1" run --bundle "$bundle" "$id"
    local code=$?
    [ $code = 0 ] || "$1" delete --force "$id" || true
    rm -rf "$bundle"
    return $code
}

# Every low-level runtime there is, under its own name, for RuntimeClasses too.
runtimes() {
    local program
    for program in ${crun:+"$crun"} "$(command -v runc)"; do
        cat << RUNTIME
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.${program##*/}]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.${program##*/}.options]
        BinaryName = "$program"
RUNTIME
    done
}

build() {
    say "building with the $profile profile"
    local out
    out=$(cd "$repo" && realpath -m "$target/$profile")
    if [ "$profile" = release ]; then build_release "$out"; else build_programs "$out" --profile "$profile"; fi || fail "the build failed"
    bin=${KEELSON_BIN:-$target/$profile}
}

# Uses the programs of an installed keelson package, unless this tree has been built or a build was requested.
use_installed_package() {
    [ "$profile" = local ] && [ "$bin" = "$installed" ] || return 0
    say "using the installed programs in $bin"
    build=no
}

write_containerd_config() {
    mkdir -p "$dir/containerd" "$dir/run/containerd" "$dir/cni/net.d"
    cat > "$dir/containerd/config.toml" <<CONFIG
version = 2
root = "$dir/containerd/root"
state = "$dir/run/containerd/state"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.aufs"]
[grpc]
  address = "$socket"
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "keelson.local/pause:1"
  restrict_oom_score_adj = $(cannot_lower_oom_score && echo true || echo false)
  disable_hugetlb_controller = true
  tolerate_missing_hugetlb_controller = true
  [plugins."io.containerd.grpc.v1.cri".containerd]
    default_runtime_name = "$runtime"
$(runtimes)
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "$dir/cni/net.d"
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "$dir/containerd/certs.d"
CONFIG
}

# Without CAP_SYS_RESOURCE no process may be made less likely to be killed than its parent.
cannot_lower_oom_score() {
    ! (echo -999 > /proc/self/oom_score_adj) 2> /dev/null
}

import_images() {
    "$repo/deploy/images/build.sh" "$dir/images"
    wait_for 30 "containerd answers" ctr -a "$socket" version
    local image
    for image in pause web; do
        ctr -a "$socket" -n k8s.io images import --base-name keelson.local "$dir/images/$image.tar" > /dev/null ||
            fail "containerd could not import the image $image"
    done
}

start_cluster() {
    local skip=mark-control-plane,show-join-command
    if [ -s "$dir/run/supervisor.pid" ] && kill -0 "$(cat "$dir/run/supervisor.pid")" 2> /dev/null; then
        say "the cluster is already running; applying changes"
        skip=$skip,preflight
    fi
    sysctl -qw net.ipv4.ip_forward=1
    modprobe -q br_netfilter 2> /dev/null || true
    mkdir -p "$dir/log"
    # Images are needed only once the first pod starts: their import runs beside the control plane's start.
    import_images &
    local importing=$!
    "$bin/kubeadm" init --skip-token-print --state-dir "$dir" --service-manager supervisor --node-name "$node" --skip-phases "$skip" \
        "${addons[@]}" > "$dir/log/kubeadm.log" 2>&1 || { tail -5 "$dir/log/kubeadm.log" >&2; fail "kubeadm init failed"; }
    grep '^warning' "$dir/log/kubeadm.log" >&2 || true
    wait $importing || fail "the images could not be imported"
    say "the control plane is up"
    wait_for 60 "the node registers" kubectl get node "$node"
    kubectl wait --for=condition=Ready "node/$node" --timeout=60s > /dev/null ||
        fail "the node is not ready; see $dir/log/kubelet.log"
    say "the node is ready"
}

deploy_sample() {
    say "deploying the sample application"
    wait_for 30 "the default service account" kubectl get serviceaccount default
    kubectl apply -f "$repo/deploy/sample/web.yaml"
    kubectl rollout status deployment/web --timeout=120s || fail "the sample did not become ready; see 'kubectl get events'"
}

show() {
    printf '\n'
    kubectl get nodes -o wide
    printf '\n'
    kubectl get pods -o wide
    printf '\n'
    kubectl get services
    printf '\n'
    kubectl get events --sort-by=.metadata.creationTimestamp
}

use_installed_package
install_missing
choose_runtime
[ $build = no ] || build
[ -x "$bin/kubeadm" ] || fail "$bin/kubeadm is missing: run without --no-build"
provide_kubectl
provide_kubeadm
export KUBECONFIG=$dir/admin.conf
write_containerd_config
start_cluster
[ $sample = no ] || { deploy_sample && show; }
printf '\nThe cluster is up. To use it:\n  export KUBECONFIG=%s/admin.conf\n  kubectl get pods -A\n' "$dir"
