#!/usr/bin/env bash
# Starts a cluster on this machine and deploys the sample application. Safe to run again, also after a reboot.
#   deploy/up.sh [--nodes N] [--subnet A.B.C.0/24] [--addons LIST] [--runtime runc|crun] [--node-name NAME]
#                [--dir DIR] [--release | --no-build] [--no-sample] [--no-autostart]
# --nodes adds or removes workers, which run in namespaces and in --subnet (default 10.213.0.0/24); see deploy/node.sh.
# --addons takes names, default, all or none (docs/tasks/addons.md). An existing cluster keeps what the first line's options omit.
# --no-autostart leaves out the systemd unit that starts a cluster in the default directory at boot.
# --release builds fully optimized programs, which takes much longer.
# All state is below DIR (default /var/lib/keelson/local): DIR/admin.conf is the administrator's kubeconfig,
# DIR/run/NAME.pid a process's id, DIR/log/NAME.log its log. deploy/down.sh removes it all.
. "$(dirname "$0")/lib/local.sh"
. "$repo/deploy/lib/build.sh"
. "$repo/deploy/lib/workers.sh"
. "$repo/deploy/lib/autostart.sh"
. "$repo/deploy/lib/host.sh"
. "$repo/deploy/lib/download.sh"

build=yes profile=local sample=yes autostart=yes runtime= crun= node= nodes= subnet=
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
        --nodes) nodes=${2:?--nodes needs a number}; shift ;;
        --nodes=*) nodes=${1#*=} ;;
        --subnet) subnet=${2:?--subnet needs a range}; shift ;;
        --subnet=*) subnet=${1#*=} ;;
        --no-autostart) autostart=no ;;
        --release) profile=release ;;
        --no-build) build=no ;;
        --no-sample) sample=no ;;
        -h | --help) sed -n '2,11s/^# //p' "$0"; exit 0 ;;
        *) fail "unknown option $1 (see --help)" ;;
    esac
    shift
done
case $runtime in '' | crun | runc) ;; *) fail "unknown runtime $runtime: crun or runc" ;; esac
[[ $nodes =~ ^([1-9]|1[0-6])?$ ]] || fail "--nodes must be a number from 1 to 16"
[[ $subnet =~ ^(([0-9]{1,3}\.){3}0/24)?$ ]] || fail "--subnet must be a range such as 10.213.0.0/24"
as_root
use_sudo_users_rust
trap return_files EXIT
dir=$(realpath -ms "$dir")
bin=$(binaries)

# recorded FIELD [NODE_DIR]: a text from the record of an existing node.
recorded() { cat "${2:-$dir}"/keelson-{node,kept}.json 2> /dev/null | sed -n "s/^ \{2,4\}\"$1\": \"\(.*\)\",\$/\1/p" | sed -n 1p || true; }

node=${node:-$(recorded name)}
node=${node:-$(hostname | tr '[:upper:]' '[:lower:]')}
nodes=${nodes:-$(($(workers | wc -l) + 1))}
[ -n "$runtime" ] || [ ! -e "$dir/containerd/config.toml" ] ||
    runtime=$(sed -n 's/^ *default_runtime_name = "\(.*\)"/\1/p' "$dir/containerd/config.toml")
runtime=${runtime:-runc}
[ -z "$subnet" ] || [ "$nodes" -gt 1 ] || fail "--subnet needs --nodes"

install_missing() {
    local packages=(containerd runc nftables iproute2 conntrack procps containernetworking-plugins busybox-static)
    [ $build = no ] || { need_rust && packages+=(protobuf-compiler libprotobuf-dev); }
    # The sandbox image is compiled too.
    [[ $build = no && -e $dir/images/pause.tar ]] || packages+=(build-essential)
    install_packages "${packages[@]}"
}

# Installs the pinned kubectl, unless the host has a supported one.
provide_kubectl() {
    local arch version program
    arch=$(host_arch)
    version=$(awk -v arch="$arch" '$1 == arch {oldest = $2} END {print oldest}' "$repo/deploy/kubectl/pins")
    if "$repo/deploy/kubectl/link.sh" wanted "$version"; then
        (install_packages ca-certificates curl unzip zstd) || true
        say "installing kubectl"
        if program=$("$repo/deploy/kubectl/fetch.sh" "$arch"); then
            install -D "$program" "$dir/bin/kubectl"
            PATH=$dir/bin:$PATH
        else
            command -v kubectl > /dev/null || fail "kubectl could not be downloaded: install it and run this again"
            echo "warning: using the host's old kubectl, which may lack commands that the manual uses" >&2
        fi
    fi
}

# Lets kubeadm find this cluster. Only a cluster in the default directory puts kubectl and kubeadm on the PATH, because
# another directory may be deleted without down.sh.
link_programs() {
    mkdir -p "$dir/bin"
    other_cluster_runs || ln -sfn "$dir" $current_link
    ln -sfn "$(realpath "$bin")/kubeadm" "$dir/bin/kubeadm"
    [ "$dir" = $default_dir ] || return 0
    [ ! -x "$dir/bin/kubectl" ] || PATH=${PATH#"$dir/bin:"} "$repo/deploy/kubectl/link.sh" add "$dir/bin/kubectl"
    PATH=${PATH#"$dir/bin:"} command -v kubeadm > /dev/null ||
        ln -sfn "$dir/bin/kubeadm" /usr/local/bin/kubeadm || echo "warning: kubeadm is not on the PATH; it is $dir/bin/kubeadm" >&2
}

# runc is the default, as on an installed node. crun starts pods faster (docs/decisions/0007-crun-on-the-local-cluster.md).
choose_runtime() {
    mkdir -p "$dir/log"
    [ "$runtime" != crun ] || install_packages crun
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
    bundle=$(mktemp -d) && install_program busybox "$bundle/rootfs" / &&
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

# write_containerd_config NODE_DIR
write_containerd_config() {
    local dir=$1
    mkdir -p "$dir/containerd" "$dir/run/containerd" "$dir/cni/net.d"
    cat > "$dir/containerd/config.toml" <<CONFIG
version = 2
root = "$dir/containerd/root"
state = "$dir/run/containerd/state"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.aufs"]
[grpc]
  address = "$dir/run/containerd/containerd.sock"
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

# import_images NODE_DIR
import_images() {
    local image socket=$1/run/containerd/containerd.sock
    "$repo/deploy/images/build.sh" "$dir/images"
    wait_for 120 "containerd answers" test -S "$socket"
    wait_for 30 "containerd answers" ctr -a "$socket" version
    for image in pause web; do
        ctr -a "$socket" -n k8s.io images import --base-name keelson.local "$dir/images/$image.tar" > /dev/null ||
            fail "containerd could not import the image $image"
    done
}

# A reboot empties a machine's /run, but not the cluster's.
forget_previous_boot() {
    [ -e "$dir/run/supervisor.pid" ] && ! supervisor_runs && all_ended || return 0
    grep -qF " $(realpath "$dir")/run/" /proc/self/mounts || rm -rf "$dir/run"
}

choose_subnet() {
    if has_lan; then
        [ -z "$subnet" ] || [ "$subnet" = "$(cat "$dir/nodes/subnet")" ] || fail "to change the subnet, run deploy/down.sh first"
    elif [ "$nodes" -gt 1 ]; then
        subnet=${subnet:-10.213.0.0/24}
        local used
        used=$(ip route show root "$subnet" && ip route show match "$subnet" scope link)
        [ -z "$used" ] || fail "$subnet overlaps a network of this machine: choose another with --subnet"
        mkdir -p "$dir/nodes"
        echo "$subnet" > "$dir/nodes/subnet"
    fi
}

# The control node moves to the workers' subnet when it gets its first worker, or follows this machine's address.
# 'kubeadm init' does that for a cluster that was stopped with its data kept.
stop_if_address_changes() {
    local old
    old=$(recorded address)
    [ -n "$old" ] && [ -e "$dir/keelson-node.json" ] || return 0
    if has_lan; then [ "$old" != "$(lan_address 1)" ]; else [ -z "$(ip -o address show to "$old")" ]; fi || return 0
    say "restarting the cluster with its data, to move it from $old"
    KEELSON_MOVING=yes KEELSON_BIN=$bin "$repo/deploy/down.sh" --dir "$dir" --keep-data > /dev/null
}

start_cluster() {
    local skip=mark-control-plane,show-join-command address=()
    if has_lan; then
        lan_up
        address=("--node-ip=$(lan_address 1)")
    fi
    if supervisor_runs; then
        say "the cluster is already running; applying changes"
        skip=$skip,preflight
    fi
    sysctl -qw net.ipv4.ip_forward=1
    modprobe -q br_netfilter 2> /dev/null || true
    mkdir -p "$dir/log"
    # Images are needed only once the first pod starts: their import runs beside the control plane's start.
    import_images "$dir" &
    local importing=$!
    "$bin/kubeadm" init --skip-token-print --state-dir "$dir" --service-manager supervisor --node-name "$node" --skip-phases "$skip" \
        "${address[@]}" "${addons[@]}" > "$dir/log/kubeadm.log" 2>&1 || { tail -5 "$dir/log/kubeadm.log" >&2; kill $importing 2> /dev/null || true; fail "kubeadm init failed"; }
    grep '^warning' "$dir/log/kubeadm.log" >&2 || true
    wait $importing || fail "the images could not be imported"
    say "the control plane is up"
    wait_for 60 "the node registers" kubectl get node "$node"
    kubectl wait --for=condition=Ready "node/$node" --timeout=60s > /dev/null ||
        fail "the node is not ready; see $dir/log/kubelet.log"
    say "the node is ready"
}

# bring_up_worker NAME JOIN_COMMAND...
bring_up_worker() {
    local name=$1 home=$dir/nodes/$1
    write_containerd_config "$home"
    start_worker "$name"
    import_images "$home" &
    local importing=$! command=()
    if ! has_joined "$name"; then
        command=("${@:3}" --service-manager supervisor --node-name "$name")
    elif [ "$(recorded binDir "$home")" != "$(recorded binDir)" ]; then
        command=(upgrade node)
    fi
    [ ${#command[@]} = 0 ] || on_worker "$name" "$bin/kubeadm" "${command[@]}" --state-dir "$home" > "$home/log/kubeadm.log" 2>&1 ||
        { tail -5 "$home/log/kubeadm.log" >&2; kill $importing; fail "kubeadm ${command[0]} failed on $name"; }
    wait $importing
    kubectl wait --for=condition=Ready "node/$name" --timeout=180s > /dev/null || fail "$name is not ready; see $home/log/kubelet.log"
    say "$name is ready"
}

adjust_workers() {
    local name number join=() jobs=()
    for name in $(workers); do
        [ "${name#worker-}" -ge "$nodes" ] || continue
        say "removing $name with its volumes"
        stop_worker "$name"
        kubectl delete node "$name" --ignore-not-found > /dev/null
        rm -rf --one-file-system "$dir/nodes/$name"
    done
    for ((number = 1; number < nodes; number++)); do
        has_joined worker-$number || [ ${#join[@]} != 0 ] ||
            read -ra join <<< "$("$bin/kubeadm" token create --state-dir "$dir" --ttl 15m --print-join-command)"
        bring_up_worker worker-$number "${join[@]}" &
        jobs+=($!)
    done
    for number in "${jobs[@]}"; do wait "$number"; done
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
provide_kubectl
[ $build = no ] || build
[ -x "$bin/kubeadm" ] || fail "$bin/kubeadm is missing: run without --no-build"
forget_previous_boot
choose_subnet
stop_if_address_changes
link_programs
export KUBECONFIG=$dir/admin.conf
write_containerd_config "$dir"
start_cluster
adjust_workers
if can_autostart && [ $autostart = no ]; then
    disable_autostart
elif can_autostart; then
    enable_autostart
    say "the cluster will start at boot, until you run deploy/down.sh"
fi
[ $sample = no ] || { deploy_sample && show; }
printf '\nThe cluster is up. To use it:\n'
[ -z "$sudo_user" ] || echo '  sudo -s'
[ "$dir" = $default_dir ] || echo "  export PATH=$dir/bin:\$PATH"
printf '  export KUBECONFIG=%s/admin.conf\n  kubectl get pods -A\n' "$dir"
